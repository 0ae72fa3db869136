"""Third-party HTTP servers, and the ways to them through a mesh. Express is found by NODE_PATH."""

import contextlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from e2e.support.paths import QMESH
from e2e.support.ports import accepts, free_port
from e2e.support.processes import Process, Word, python
from e2e.support.waiting import PATIENCE, wait
from e2e.tunnels.forwarding import ForwardingMesh

MIB = 1 << 20
APP = ("node", str(Path(__file__).resolve().with_name("app.cjs")))
NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {{ worker_connections 1024; }}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path body; fastcgi_temp_path body; uwsgi_temp_path body; scgi_temp_path body;
    sendfile on;
    gzip on;
    keepalive_requests 1000000000;
    server {{
        listen 127.0.0.1:{port};
        root files;
        location = /small {{ return 200 "{small}"; }}
    }}
}}
"""


@dataclass
class Response:
    status: int
    headers: Message
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class Way:
    """A port that leads to a service, for requests whose host is SERVICE.mesh."""

    name: str
    service: str
    port: int

    def __str__(self) -> str:
        return f"{self.service}, {self.name}"

    def ask(self, method: str, path: str, headers: Mapping[str, str] | None = None) -> Response:
        return ask(self.port, method, path, {"Host": f"{self.service}.mesh", **(headers or {})})

    def curl(self, path: str, version: str, *options: str) -> list[str]:
        # curl speaks only HTTP/1 to a proxy, so for h2c it takes the proxy for the server.
        if self.name == "proxy" and version.startswith("1"):
            command = ["env", f"http_proxy=127.0.0.1:{self.port}", "curl", "--noproxy", ""]
        else:
            command = ["curl", "--noproxy", "*", "--connect-to", f"::127.0.0.1:{self.port}"]
        flag = "--http2-prior-knowledge" if version == "h2c" else f"--http{version}"
        return [*command, "-sS", "--max-time", str(PATIENCE), flag, *options, f"http://{self.service}.mesh{path}"]


def ask(port: int, method: str, path: str, headers: Mapping[str, str] | None = None, patience: float = PATIENCE) -> Response:
    with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=patience)) as connection:
        connection.request(method, path, headers=headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


class Web(ForwardingMesh):
    def __init__(self, qmesh: Word = QMESH) -> None:
        super().__init__(qmesh)
        # Express and nginx serve this directory.
        self.files = self.folder / "files"
        self.files.mkdir()

    def express(self, *options: str) -> int:
        port = free_port()
        self.server(f"express-{port}", port, *APP, str(port), *options)
        return port

    def httpbin(self) -> int:
        port = free_port()
        self.server("gunicorn", port, *python("gunicorn"), f"--bind=127.0.0.1:{port}", "--threads=4", "--no-control-socket", "httpbin:app")
        return port

    def nginx(self) -> int:
        port = free_port()
        Path(self.folder, "nginx.conf").write_text(NGINX.format(port=port, small="x" * 100))
        self.server("nginx", port, "nginx", "-p", self.folder, "-c", "nginx.conf", "-e", "stderr")
        return port

    def member(self, port: int, service: str, *options: str, scheme: str = "http") -> Process:
        """Exposes a server, and returns the process of its node."""
        return self.node("expose", f"{scheme}://127.0.0.1:{port}", "--as", service, "--name", f"{service}-{port}", *options).process

    def ways(self, *services: str) -> list[Way]:
        """Opens a forwarded port, a proxy and a gateway, and waits until each leads to the services."""
        proxy, gateway = free_port(), free_port()
        self.node("forward", "--http-proxy", str(proxy), "--name", "proxy").read()
        published = [f"--gateway-http={service}{place}" for service in services for place in ("", f"={service}.mesh")]
        self.node("gateway", str(gateway), "--name", "gateway", "--without-proof", "anonymous", "--gateway-allow", "*", *published)
        ways = []
        for service in services:
            ports = {f"to-{service}": self.forward(service, "--name", f"to-{service}"), "proxy": proxy, "gateway": gateway}
            ways += [Way(name, service, port) for name, port in ports.items()]
        wait("the services", lambda: all(accepts(way.port) and way.ask("GET", "/").status == 200 for way in ways))
        return ways

    def query(self, *words: str) -> Any:
        """The output of a command, whatever its exit code, or None."""
        return json.loads(self.attempt(*words, timeout=PATIENCE).stdout or "null")
