"""A registry for pip and npm on loopback, which records the names that it is asked for."""

import base64
import hashlib
import io
import json
import tarfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote


class Registry(ThreadingHTTPServer):
    """Answers 404, except for the npm packages that were added."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.files: dict[str, bytes] = {}
        self.requests: list[str] = []

    def add(self, package: Path) -> None:
        """Offers an unpacked npm package, without the packages that it depends on."""
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=1) as tar:
            tar.add(package, "package")
        manifest = json.loads((package / "package.json").read_bytes())
        name = manifest["name"]
        version = manifest["version"]
        path = f"/{name}/-/{name}-{version}.tgz"
        digest = base64.b64encode(hashlib.sha512(packed.getvalue()).digest()).decode()
        dist = {"tarball": self.url + path, "integrity": f"sha512-{digest}"}
        release = {"name": name, "version": version, "dist": dist}
        listing = {"name": name, "dist-tags": {"latest": version}, "versions": {version: release}}
        self.files[path] = packed.getvalue()
        self.files[f"/{name}"] = json.dumps(listing).encode()


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def do_GET(self) -> None:
        path = unquote(self.path)
        self.server.requests.append(path)
        body = self.server.files.get(path, b"")
        self.send_response(200 if body else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Keeps the requests out of standard error."""


@contextmanager
def serving() -> Iterator[Registry]:
    with Registry() as registry:
        threading.Thread(target=registry.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield registry
        finally:
            registry.shutdown()
