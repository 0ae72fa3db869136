"""A mesh of one program in each language."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from e2e.languages.programs import HERE, PATIENCE_SECONDS, STAGE, Program, environment, running
from e2e.support.mesh import Mesh
from e2e.support.paths import BUILT
from e2e.support.processes import run


class ProgramMesh(Mesh):
    """A mesh of programs that start their own nodes, with the default data directory."""

    def __init__(self, **variables: str) -> None:
        super().__init__()
        self.data_dir = self.folder / ".qmesh"
        self.environment = environment(self.qmesh, **variables)

    def program(self, command: list[str | Path], ready: str) -> Program:
        """Starts a program that prints a line with `ready` once it serves."""
        return self.stack.enter_context(running(command, self.folder, self.environment, ready))

    def output(self, *command: str | Path) -> str:
        """Runs any program to its end."""
        return run(*command, cwd=self.folder, env=self.environment, timeout=PATIENCE_SECONDS)


@contextmanager
def started(**variables: str) -> Iterator[ProgramMesh]:
    commands: list[tuple[list[str | Path], str]] = [
        ([BUILT / "languages", "--name", "rust"], "is running"),
        ([sys.executable, HERE / "services.py"], "serving all"),
        (["node", STAGE / "services.js"], "serving all"),
    ]
    with ProgramMesh(QMESH_CALL_TIMEOUT=f"{PATIENCE_SECONDS}s", **variables) as mesh:
        for program in [mesh.program(command, ready) for command, ready in commands]:
            program.wait_until_ready()
        yield mesh
