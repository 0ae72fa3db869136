"""A mesh of one program in each language."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from programs import HERE, PATIENCE_SECONDS, STAGE, environment, output, running


@dataclass(frozen=True)
class Mesh:
    qmesh: Path
    folder: Path
    variables: dict[str, str]

    def run(self, *command: str | Path) -> str:
        return output(list(command), self.folder, self.variables)


@contextmanager
def started(qmesh: Path, folder: Path, **variables: str) -> Iterator[Mesh]:
    mesh = Mesh(qmesh, folder, environment(qmesh, QMESH_CALL_TIMEOUT=f"{PATIENCE_SECONDS}s", **variables))
    commands: list[tuple[list[str | Path], str]] = [
        ([qmesh.with_name("languages"), "--name", "rust"], "is running"),
        ([sys.executable, HERE / "services.py"], "serving all"),
        (["node", STAGE / "services.js"], "serving all"),
    ]
    with ExitStack() as stack:
        for program in [stack.enter_context(running(command, folder, mesh.variables, ready)) for command, ready in commands]:
            program.wait_until_ready()
        yield mesh
