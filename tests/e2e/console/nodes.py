"""A mesh whose nodes are known by name, and queries to its console."""

import json
import signal
import urllib.error
import urllib.request
from collections.abc import Mapping
from email.message import Message

from e2e.support.mesh import Mesh
from e2e.support.processes import Process, stop


class NamedMesh(Mesh):
    def __init__(self) -> None:
        super().__init__()
        self.nodes: dict[str, Process] = {}

    def serve(self, service: str, name: str, *more: str) -> str:
        """Starts a node, and returns the address of its console, which is empty if it has none."""
        return self.named(["serve", service], name, *more)

    def named(self, words: list[str], name: str, *more: str) -> str:
        """Like `serve`, with any command that runs a node."""
        node = self.node(*words, "--name", name, *more)
        self.nodes[name] = node.process
        return node.status.get("console") or ""

    def stop(self, name: str) -> None:
        stop(self.nodes.pop(name))

    def kill(self, name: str) -> None:
        stop(self.nodes.pop(name), signal.SIGKILL)

    def stop_all(self) -> None:
        """Each process must end on SIGTERM."""
        for process in self.nodes.values():
            if process.stdin:
                process.stdin.close()
            process.terminate()
        for process in self.nodes.values():
            process.wait(30)


def ask(url: str, query: object, headers: Mapping[str, str] | None = None) -> tuple[int, Message, str]:
    """Sends a query as a program would, and returns the response's status, headers and body."""
    body = json.dumps(query).encode()
    request = urllib.request.Request(
        f"{url}api/ask", body, {"Content-Type": "application/json", **(headers or {})}
    )
    try:
        with urllib.request.urlopen(request, timeout=15) as response:
            return response.status, response.headers, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read().decode()
