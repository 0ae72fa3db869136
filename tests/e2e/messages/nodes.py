"""Nodes with ports for external clients, and commands to them."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from e2e.support.mesh import Mesh
from e2e.support.ports import free_port, port_of
from e2e.support.processes import Process, run


@dataclass
class Broker:
    """A node's address for commands, and its ports by protocol."""

    address: str
    ports: dict[str, int]
    process: Process
    log: Path


class BrokerMesh(Mesh):
    def serve(self, *words: str) -> Broker:
        """Starts a node, and waits until its ports are open."""
        node = self.node(*words)
        announced = [node.read() for word in words if word in ("--nats", "--qight")]
        ports = {port["protocol"]: port_of(port["address"]) for port in announced}
        return Broker(node.address, ports, node.process, node.log)

    def ask_at(self, node: Broker, *words: str, stdin: bytes = b"") -> list[Any]:
        """Runs a command at a node, and returns the values that it prints."""
        output = self.run(*words, "--node", node.address, stdin=stdin)
        return [json.loads(line) for line in output.splitlines()]

    def reference(self, name: str, *command: str) -> int:
        """Starts a third-party server, whose command must end with its port flag. Returns the port."""
        port = free_port()
        self.server(name, port, *command, str(port))
        return port

    def port_certificate(self) -> tuple[str, str]:
        """The files of a self-signed certificate for 127.0.0.1, and of its key."""
        certificate, key = f"{self.folder}/port.pem", f"{self.folder}/port.key.pem"
        kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]
        run("openssl", "req", "-x509", *kind, "-out", certificate, "-keyout", key, *names)
        return certificate, key
