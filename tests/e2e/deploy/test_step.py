"""Replaces the keys, certificates and root of running nodes with files that step's own libraries have made.

STEP_ISSUER names the built program of tests/e2e/deploy/step.
"""

import json
import os
from types import SimpleNamespace
from typing import Any

import pytest

from e2e.deploy.certificates import everything_is_replaced
from e2e.support.mesh import Mesh
from e2e.support.processes import run

OWNERS = {owner: f"spiffe://home/{owner},127.0.0.1" for owner in ("node/front", "node/echo", "client/ops")}


class StepCa:
    """Stands in for `certificates.Ca`."""

    def __init__(self, _mesh: Mesh) -> None:
        self.issued = json.loads(run(os.environ["STEP_ISSUER"], *OWNERS.values()), object_hook=lambda fields: SimpleNamespace(**fields))
        self.root = self.issued.root

    def issue(self, owner: str) -> Any:
        return getattr(self.issued, OWNERS[owner])


@pytest.mark.long
def test_everything_is_replaced(mesh: Mesh) -> None:
    everything_is_replaced(mesh, StepCa)
