"""Third-party HTTP servers, and the ways to them through a mesh. Express is found by NODE_PATH."""

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

sys.path += [str(Path(__file__).resolve().parents[1] / folder) for folder in ("tunnels", "console")]
from programs import PATIENCE, Stage, accepts, check, free_port, run, stage, wait

__all__ = ["PATIENCE", "accepts", "check", "free_port", "run", "wait"]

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


class Web(Stage):
    def __init__(self, qmesh: str, folder: str) -> None:
        super().__init__(qmesh, folder)
        # Express and nginx serve this directory.
        self.files = Path(folder, "files")
        self.files.mkdir()
        self.checks = self.failures = 0

    def expect(self, holds: object, what: str) -> None:
        """Like `check`, but the test fails only at its end."""
        self.checks += 1
        if not holds:
            self.failures += 1
            print(f"failed: {what[:1500]}", flush=True)

    def server(self, name: str, port: int, *command: str) -> int:
        self.start(f"{name}-{port}", *command)
        wait(name, lambda: accepts(port))
        return port

    def express(self, *options: str) -> int:
        port = free_port()
        return self.server("express", port, *APP, str(port), *options)

    def httpbin(self) -> int:
        port = free_port()
        return self.server("gunicorn", port, sys.executable, "-m", "gunicorn", f"--bind=127.0.0.1:{port}", "--threads=4", "--no-control-socket", "httpbin:app")

    def nginx(self) -> int:
        port = free_port()
        Path(self.folder, "nginx.conf").write_text(NGINX.format(port=port, small="x" * 100))
        return self.server("nginx", port, "nginx", "-p", self.folder, "-c", "nginx.conf", "-e", "stderr")

    def member(self, port: int, service: str, *options: str, scheme: str = "http") -> subprocess.Popen[bytes]:
        """Exposes a server, and returns the process of its node."""
        self.node("expose", f"{scheme}://127.0.0.1:{port}", "--as", service, "--name", f"{service}-{port}", *options)
        return self.running[-1]

    def ways(self, *services: str) -> list[Way]:
        """Opens a forwarded port, a proxy and a gateway, and waits until each leads to the services."""
        proxy, gateway = free_port(), free_port()
        self.node("forward", "--http-proxy", str(proxy), "--name", "proxy")
        published = [f"--gateway-http={service}{place}" for service in services for place in ("", f"={service}.mesh")]
        self.node("gateway", str(gateway), "--name", "gateway", "--without-proof", "anonymous", "--gateway-allow", "*", *published)
        ways = []
        for service in services:
            ports = {f"to-{service}": self.forward(service, "--name", f"to-{service}"), "proxy": proxy, "gateway": gateway}
            ways += [Way(name, service, port) for name, port in ports.items()]
        wait("the services", lambda: all(accepts(way.port) and way.ask("GET", "/").status == 200 for way in ways))
        return ways

    def command(self, *words: str) -> list[str]:
        return [self.qmesh, *words, "--data-dir", f"{self.folder}/mesh", "-o", "json"]

    def query(self, *words: str) -> Any:
        """The output of a command, whatever its exit code, or None."""
        return json.loads(subprocess.run(self.command(*words), stdout=subprocess.PIPE, timeout=PATIENCE).stdout or "null")


@contextlib.contextmanager
def web(qmesh: str | None = None) -> Iterator[Web]:
    with stage(Web, qmesh) as here:
        yield here
        check(not here.failures, f"{here.failures} of {here.checks} checks have failed")
        if here.checks:
            print(f"{here.checks} checks have passed")
