"""Starts and stops the programs of the tests and of the benchmark."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path

from e2e.support.paths import PYTHONPATH, ROOT

HERE = Path(__file__).resolve().parent
#: Where the script `stage` compiles the TypeScript programs.
STAGE = ROOT / "target/languages"
#: The limit for anything that is expected to happen.
PATIENCE_SECONDS = 60


def environment(qmesh: Path, **variables: str) -> dict[str, str]:
    """Selects the binary and the checkout's Python package, and drops the user's settings."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("QMESH_", "OTEL_"))}
    return inherited | {"QMESH_BINARY": str(qmesh), "PYTHONPATH": PYTHONPATH} | variables


class Program:
    """A process whose output is copied to standard error, with that of its node.

    Unlike `Processes`, it fails if the node outlives the program, and it also works on Windows.
    """

    def __init__(self, command: list[str | Path], folder: Path, variables: Mapping[str, str], ready: str) -> None:
        self.process = subprocess.Popen(command, cwd=folder, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8")
        self._ready: Future[str] = Future()
        self._reader = threading.Thread(target=self._read, args=[ready], daemon=True)
        self._reader.start()

    def _read(self, ready: str) -> None:
        for line in self.process.stdout or []:
            sys.stderr.write(line)
            if ready in line and not self._ready.done():
                self._ready.set_result(line)
        if not self._ready.done():
            self._ready.set_exception(RuntimeError(f"{self.process.args!r} ended before it printed {ready!r}"))

    def wait_until_ready(self) -> str:
        """Returns the line that the program has announced itself with."""
        return self._ready.result(PATIENCE_SECONDS)

    def stop(self) -> None:
        self.process.terminate()
        self._reader.join(PATIENCE_SECONDS)
        self.process.kill()
        self.process.wait()
        if self._reader.is_alive():
            raise RuntimeError(f"{self.process.args!r} or its node did not stop")


@contextmanager
def running(command: list[str | Path], folder: Path, variables: Mapping[str, str], ready: str) -> Iterator[Program]:
    """Runs a program that prints a line with `ready` once it serves."""
    program = Program(command, folder, variables, ready)
    try:
        yield program
    finally:
        program.stop()
