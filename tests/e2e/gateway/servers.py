"""Gateways on loopback, and the mesh behind them."""

import json
import urllib.request
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from e2e.support import processes
from e2e.support.mesh import Mesh
from e2e.support.ports import free_port
from e2e.support.processes import Process, Word, wait_until_listening
from e2e.support.waiting import PATIENCE, wait

HERE = Path(__file__).resolve().parent

# A client has as much time as a wait.
attempt = partial(processes.attempt, timeout=PATIENCE)
run = partial(processes.run, timeout=PATIENCE)


@dataclass
class Server:
    """A process with a gateway."""

    process: Process
    port: int

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"http://{self.address}"


class GatewayMesh(Mesh):
    """A mesh that starts gateways. Its commands print and log text, as they do for a user."""

    def command(self, *words: Word, program: str | None = None, data_dir: Word | None = None) -> list[str]:
        return super().command(*words, program=program or self.qmesh.name, data_dir=data_dir)

    def gateway(self, *words: str) -> Server:
        """Starts `qmesh gateway` in the mesh. Without extra arguments, all calls are allowed."""
        port = free_port()
        words = words or ("--without-proof", "anonymous", "--gateway-allow", "*")
        return listening(self.spawn("gateway", str(port), *words), port)

    def cause_of(self, error: str) -> str:
        """Returns the log line with the cause of an error that a client has got."""
        key = error.split("(error id ")[1][:16]

        def lines() -> list[str]:
            logs = self.folder.glob("*.log")
            return [line for log in logs for line in log.read_text().splitlines() if key in line]

        return wait(f"the cause of {error}", lines)[0]


def listening(process: Process, port: int) -> Server:
    wait_until_listening(process, port)
    return Server(process, port)


def wait_for_service(server: Server, service: str, token: str | None = None) -> None:
    """Waits until the gateway offers a service."""
    wait(service, lambda: any(path.startswith(f"/{service}/") for path in openapi(server, token)["paths"]))


def openapi(server: Server, token: str | None = None) -> Any:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(urllib.request.Request(f"{server.url}/openapi.json", headers=headers), timeout=PATIENCE) as answer:
        return json.load(answer)
