"""The commands that the tests of `qmesh import` run."""

import json
import subprocess
from typing import Any

from e2e.gateway.servers import GatewayMesh
from e2e.support.waiting import PATIENCE


def qmesh(mesh: GatewayMesh, *words: str, lines: str = "") -> subprocess.CompletedProcess[str]:
    return mesh.attempt(*words, stdin=lines.encode(), timeout=PATIENCE)


def call(
    mesh: GatewayMesh, method: str, order: object = None, *words: str, lines: str = ""
) -> tuple[int, list[Any], str]:
    """The exit code, the values and the error text of `qmesh call`."""
    arguments = {} if order is None else {"request": order}
    done = qmesh(mesh, "call", method, json.dumps(arguments), "-o", "json", *words, lines=lines)
    return done.returncode, [json.loads(line) for line in done.stdout.splitlines()], done.stdout + done.stderr


def is_offered(mesh: GatewayMesh, name: str) -> bool:
    listed = qmesh(mesh, "services", "-o", "json")
    return listed.returncode == 0 and any(
        each["name"] == name and each["nodes"] for each in json.loads(listed.stdout)
    )


def refused(mesh: GatewayMesh, part: str, *words: str) -> None:
    done = qmesh(mesh, "import", *words)
    assert done.returncode != 0, f"import {words} has not failed"
    assert part in done.stderr, f"import {words} does not say {part!r}: {done.stderr}"
