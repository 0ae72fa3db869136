"""Shared helpers for the gateway tests, which start and stop servers on loopback."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from ports import free_port as free_port

PATIENCE = 30


@dataclass
class Server:
    """A process with a gateway."""

    process: subprocess.Popen[bytes]
    port: int

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"http://{self.address}"


class Servers:
    """The processes of one test. Nodes that it starts share a data directory, and so are one mesh."""

    def __init__(self, built: str, folder: str) -> None:
        self.built = os.path.abspath(built)
        self.folder = folder
        self.data_dir = f"{folder}/mesh"
        self.running: list[subprocess.Popen[bytes]] = []

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """Starts any program. Its output goes to a log, which is shown if the test fails."""
        with open(f"{self.folder}/{len(self.running)}-{os.path.basename(command[0])}.log", "ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder)
        self.running.append(process)
        return process

    def example(self, name: str = "gateway") -> Server:
        """Starts an example with `--serve`: a separate mesh whose services any program on this host may call."""
        port = free_port()
        return self.listening(self.start(f"{self.built}/examples/{name}", "--serve", f"127.0.0.1:{port}"), port)

    def node(self, program: str, *words: str) -> subprocess.Popen[bytes]:
        """Starts `qmesh`, or a program such as `examples/gateway`, as a node of the mesh."""
        return self.start(f"{self.built}/{program}", *words, "--data-dir", self.data_dir)

    def gateway(self, *words: str, port: int = 0) -> Server:
        """Starts `qmesh gateway` in the mesh. Without extra arguments, all calls are allowed."""
        port = port or free_port()
        words = words or ("--without-proof", "anonymous", "--gateway-allow", "*")
        return self.listening(self.node("qmesh", "gateway", str(port), *words), port)

    def listening(self, process: subprocess.Popen[bytes], port: int) -> Server:
        wait(f"a server on port {port}", lambda: process.poll() is not None or accepts(port))
        if process.poll() is not None:
            raise AssertionError(f"{process.args!r} has ended")
        return Server(process, port)

    def stop(self) -> None:
        for process in self.running:
            process.send_signal(signal.SIGINT)
        for process in self.running:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(3)
            process.kill()
            process.wait()

    def cause_of(self, error: str) -> str:
        """Returns the log line with the cause of an error that a client has got."""
        key = error.split("(error id ")[1][:16]

        def lines() -> list[str]:
            return [line for log in Path(self.folder).glob("*.log") for line in log.read_text().splitlines() if key in line]

        wait(f"the cause of {error}", lines)
        return lines()[0]

    def show_logs(self) -> None:
        for name in sorted(name for name in os.listdir(self.folder) if name.endswith(".log")):
            with open(f"{self.folder}/{name}", errors="replace") as log:
                print(f"--- {name}", *log.read().splitlines()[-15:], sep="\n", file=sys.stderr)


@contextlib.contextmanager
def servers(built: str | None = None) -> Iterator[Servers]:
    """Yields servers from a directory of built binaries, by default the first argument. They stop when the block exits."""
    with tempfile.TemporaryDirectory() as folder:
        running = Servers(built or sys.argv[1], folder)
        try:
            yield running
        except BaseException:
            running.show_logs()
            raise
        finally:
            running.stop()


def wait(what: str, ready: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not ready():
        if time.monotonic() > end:
            raise AssertionError(f"{what}: not within {PATIENCE} s")
        time.sleep(0.05)


def wait_for_service(server: Server, service: str, token: str | None = None) -> None:
    """Waits until the gateway offers a service."""
    wait(service, lambda: any(path.startswith(f"/{service}/") for path in openapi(server, token)["paths"]))


def openapi(server: Server, token: str | None = None) -> Any:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(urllib.request.Request(f"{server.url}/openapi.json", headers=headers), timeout=PATIENCE) as answer:
        return json.load(answer)


def accepts(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def agree(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"{what}:\n  found    {found!r:.2000}\n  expected {expected!r:.2000}")
