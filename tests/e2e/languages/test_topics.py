"""Topics between programs."""

import sys
from pathlib import Path

import pytest
import qmesh

from e2e.languages.mesh import ProgramMesh
from e2e.languages.programs import HERE, STAGE


@pytest.mark.parametrize("script", [[sys.executable, HERE / "publisher.py"], ["node", STAGE / "publisher.js"]], ids=["python", "node"])
def test_the_first_message_of_a_short_script_reaches_other_programs(mesh: ProgramMesh, script: list[str | Path]) -> None:
    for text in ["from a new node", "from a restarted node"]:
        mesh.output(*script, text)
        for inbox in ["languages.PythonInbox", "languages.NodeInbox"]:
            assert qmesh.wait(qmesh.client(inbox, timeout=15).take()) == text
