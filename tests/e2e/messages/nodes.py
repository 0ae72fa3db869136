"""Shared helpers for the messaging tests: nodes with ports for external clients, and commands to them."""

import json
import os
import sys
from dataclasses import dataclass
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "tunnels"))
from ports import free_port
from programs import PATIENCE, Stage, accepts, run, stage, wait

__all__ = ["PATIENCE", "Mesh", "Node", "accepts", "agree", "free_port", "run", "seeds", "stage", "wait"]


@dataclass
class Node:
    """A node's address for commands, and its ports by protocol."""

    address: str
    ports: dict[str, int]


class Mesh(Stage):
    """A stage that needs no PostgreSQL."""

    def __init__(self, qmesh: str, folder: str) -> None:
        self.qmesh, self.folder, self.running = os.path.abspath(qmesh), folder, []

    def command(self, *words: str) -> list[str]:
        return [self.qmesh, *words, "--data-dir", f"{self.folder}/mesh", "-o", "json"]

    def serve(self, *words: str) -> Node:
        """Starts a node, and waits until its ports are open."""
        said = self.node(*words)
        output = self.running[-1].stdout
        assert output
        ports = [json.loads(output.readline()) for word in words if word in ("--nats", "--qight")]
        return Node(said["addresses"][0], {port["protocol"]: int(port["address"].rsplit(":", 1)[1]) for port in ports})

    def ask(self, node: Node, *words: str, stdin: bytes = b"") -> list[Any]:
        """Runs a command, and returns the values that it prints."""
        return [json.loads(line) for line in run(*self.command(*words, "--node", node.address), stdin=stdin).splitlines()]

    def reference(self, name: str, *command: str) -> int:
        """Starts a third-party server, whose command must end with its port flag. Returns the port."""
        port = free_port()
        self.start(name, *command, str(port))
        wait(name, lambda: accepts(port))
        return port

    def port_certificate(self) -> tuple[str, str]:
        """The files of a self-signed certificate for 127.0.0.1, and of its key."""
        certificate, key = f"{self.folder}/port.pem", f"{self.folder}/port.key.pem"
        kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]
        run("openssl", "req", "-x509", *kind, "-out", certificate, "-keyout", key, *names)
        return certificate, key

    def file(self, name: str, text: str) -> str:
        with open(f"{self.folder}/{name}", "w") as file:
            file.write(text)
            return file.name


def seeds(default: int) -> range:
    """Returns the seeds to run. The second argument is their count, and the third is the first seed."""
    first = int(sys.argv[3]) if len(sys.argv) > 3 else 1
    return range(first, first + (int(sys.argv[2]) if len(sys.argv) > 2 else default))


def agree(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"{what}:\n  found    {found!r:.2000}\n  expected {expected!r:.2000}")
