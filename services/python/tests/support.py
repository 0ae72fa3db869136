"""Processes and waiting, for the tests."""

import asyncio
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
TESTS = Path(__file__).parent
ROOT = TESTS.parents[2]
PROGRAMS, EXAMPLES, SOURCES = TESTS / "programs", ROOT / "examples/python", TESTS.parent / "src"
PATIENCE_SECONDS = 20


def until(condition: Callable[[], T]) -> T:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.02)
    return result


async def eventually(read: Callable[[], Awaitable[object]], expected: object) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while (found := await read()) != expected:
        assert time.monotonic() < deadline, f"expected {expected}, and still found {found}"
        await asyncio.sleep(0.02)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def post(port: int, path: str, body: object = None, **headers: str) -> Any:
    sent = {"content-type": "application/json", **{name.replace("_", "-"): value for name, value in headers.items()}}
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", json.dumps(body or {}).encode(), sent)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE_SECONDS) as response:
        return json.load(response)


def command(data_dir: Path, *arguments: str) -> str:
    """Runs `qmesh`, and returns its output."""
    return subprocess.check_output([os.environ["QMESH_BINARY"], *arguments, f"--data-dir={data_dir}"], text=True, timeout=PATIENCE_SECONDS)


def is_running(pid: int) -> bool:
    """A zombie does not count, because reaping an orphan is up to the system."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout.strip()
    return bool(state) and not state.startswith("Z")


class Site:
    """A working directory, and the processes that a test has started in it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.environment = {name: value for name, value in os.environ.items() if name == "QMESH_BINARY" or not name.startswith(("QMESH_", "OTEL_"))}
        self.environment |= {"PYTHONPATH": os.pathsep.join(map(str, (SOURCES, PROGRAMS, EXAMPLES))), "PYTHONUNBUFFERED": "1"}
        self.environment |= {"QMESH_DATA_DIR": str(directory / "data")}
        self._started: list[subprocess.Popen[str]] = []

    def start(self, *arguments: object, **variables: str) -> "subprocess.Popen[str]":
        """Starts Python."""
        command, environment = [sys.executable, *map(str, arguments)], self.environment | variables
        self._started.append(subprocess.Popen(command, cwd=self.directory, env=environment, stdout=subprocess.PIPE, text=True, process_group=0))
        return self._started[-1]

    def run(self, *arguments: object, **variables: str) -> str:
        process = self.start(*arguments, **variables)
        output = process.communicate(timeout=2 * PATIENCE_SECONDS)[0]
        assert process.returncode == 0, output
        return output

    def worker(self, *flags: str) -> "tuple[subprocess.Popen[str], int]":
        """Starts programs/worker.py, and returns it with the process id of its node."""
        process = self.start(PROGRAMS / "worker.py", *flags)
        return process, int(line_of(process))

    def close(self) -> None:
        for process in self._started:
            if process.poll() is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            assert process.stdout is not None
            process.stdout.close()


def line_of(process: "subprocess.Popen[str]") -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()
