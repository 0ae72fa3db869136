#!/usr/bin/env python3
"""Replaces the keys, certificates and root of running nodes with files that step's own libraries have made.

    step.py QMESH ISSUER

ISSUER is the program in tests/e2e/deploy/step.
"""

import json
import sys
from types import SimpleNamespace
from typing import Any

from certificates import everything_is_replaced
from nodes import Mesh, run, stage

OWNERS = {owner: f"spiffe://home/{owner},127.0.0.1" for owner in ("node/front", "node/echo", "client/ops")}


class StepCa:
    """Stands in for `certificates.Ca`."""

    def __init__(self, _mesh: Mesh) -> None:
        self.issued = json.loads(run(sys.argv[2], *OWNERS.values()), object_hook=lambda fields: SimpleNamespace(**fields))
        self.root = self.issued.root

    def issue(self, owner: str) -> Any:
        return getattr(self.issued, OWNERS[owner])


with stage(Mesh) as mesh:
    everything_is_replaced(mesh, StepCa)
print("step: running nodes follow step's certificates, keys and roots")
