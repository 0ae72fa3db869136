"""Runs commands, and keeps the processes of a test with their logs."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

from e2e.support import logs
from e2e.support.paths import PYTHONPATH
from e2e.support.ports import is_listening
from e2e.support.waiting import wait

Word = str | Path
Process = subprocess.Popen[bytes]


def python(module: str) -> list[str]:
    """The command that runs a module, such as `e2e.http.shop_site`."""
    return [sys.executable, "-m", module]


def attempt(
    *command: Word,
    stdin: bytes = b"",
    cwd: Path | None = None,
    env: Mapping[str, str] | None = None,
    timeout: float = 120,
) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail. `env` is its whole environment, as in `subprocess`."""
    done = subprocess.run(command, input=stdin, capture_output=True, cwd=cwd, env=env, timeout=timeout)
    errors = done.stderr.decode(errors="replace")
    return subprocess.CompletedProcess(command, done.returncode, done.stdout.decode(), errors)


def run(
    *command: Word,
    stdin: bytes = b"",
    cwd: Path | None = None,
    env: Mapping[str, str] | None = None,
    timeout: float = 120,
) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = attempt(*command, stdin=stdin, cwd=cwd, env=env, timeout=timeout)
    line = " ".join(map(str, command))[:500]
    assert done.returncode == 0, f"{line}: exit code {done.returncode}\n{done.stderr}{done.stdout}"
    return done.stdout


def spawn(
    log: Path,
    *command: Word,
    cwd: Path | None = None,
    env: Mapping[str, str] | None = None,
    stdin: int = subprocess.DEVNULL,
    stdout: int | None = None,
) -> Process:
    """Starts a program that the caller, or its PID namespace, ends. `log` gets what `stdout` does not."""
    with log.open("ab") as file:
        output = file if stdout is None else stdout
        return subprocess.Popen(command, stdin=stdin, stdout=output, stderr=file, cwd=cwd, env=env)


def stop(process: Process, how: signal.Signals = signal.SIGTERM, seconds: float = 30) -> int:
    """Signals a process, which must exit in time. Returns its exit code."""
    process.send_signal(how)
    try:
        return process.wait(seconds)
    finally:
        process.kill()


class Processes:
    """Processes in a temporary folder. They end with the `with` block, and the folder is removed."""

    def __init__(self) -> None:
        # Further cleanups may be pushed here. They run before the processes end.
        self.stack = ExitStack()
        # Unlike pytest's `tmp_path`, it is short enough for Unix sockets, and can be given to another user.
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="qmesh-")))
        self.environment = os.environ | {"PYTHONPATH": PYTHONPATH}
        self.running: list[Process] = []
        self._logs: dict[Process, Path] = {}
        self.stack.enter_context(logs.watching(self.folder))
        self.stack.callback(self.end)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: Any) -> None:
        self.stack.__exit__(*error)

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def log_of(self, process: Process) -> Path:
        return self._logs[process]

    def file(self, name: str, text: str) -> str:
        """Writes a file in the folder, and returns its path."""
        (self.folder / name).write_text(text)
        return str(self.folder / name)

    def start(
        self,
        name: str,
        *command: Word,
        variables: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        stdin: int = subprocess.DEVNULL,
        stdout: int | None = None,
    ) -> Process:
        """Starts a program. Its errors go to `log(name)`, and so does its output unless `stdout` is given."""
        env = {**self.environment, **(variables or {})}
        process = spawn(self.log(name), *command, cwd=cwd or self.folder, env=env, stdin=stdin, stdout=stdout)
        self.running.append(process)
        self._logs[process] = self.log(name)
        return process

    def server(
        self, name: str, port: int, *command: Word, variables: Mapping[str, str] | None = None
    ) -> Process:
        """Starts a program, and waits until it listens on a TCP port."""
        process = self.start(name, *command, variables=variables)
        wait_until_listening(process, port)
        return process

    def end(self) -> None:
        for process in reversed(self.running):
            process.send_signal(signal.SIGINT)
        for process in self.running:
            with suppress(subprocess.TimeoutExpired):
                process.wait(3)
            process.kill()
            process.wait()


def wait_until_listening(process: Process, port: int) -> None:
    wait(f"a server on port {port}", lambda: process.poll() is not None or is_listening(port))
    assert process.poll() is None, f"{process.args!r} has ended"
