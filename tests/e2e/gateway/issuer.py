"""A mock OpenID provider on loopback."""

import contextlib
import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from e2e.gateway.servers import run
from e2e.support.waiting import PATIENCE

# Only the mock proxy knows this name.
HIDDEN = "login.example"
KEYS: dict[str, Any] = {
    name: rsa.generate_private_key(65537, 2048) for name in ("old", "new", "enc", "padded")
}
KEYS |= {"p256": ec.generate_private_key(ec.SECP256R1()), "p521": ec.generate_private_key(ec.SECP521R1())}


def jwk(kid: str, **members: str) -> dict[str, Any]:
    kind = (
        jwt.algorithms.RSAAlgorithm
        if isinstance(KEYS[kid], rsa.RSAPrivateKey)
        else jwt.algorithms.ECAlgorithm
    )
    key = json.loads(kind.to_jwk(KEYS[kid].public_key()))
    return {name: value for name, value in key.items() if name != "key_ops"} | {"kid": kid, **members}


class Issuer(ThreadingHTTPServer):
    """An OpenID provider over HTTPS."""

    def __init__(self, folder: Path, host: str = "127.0.0.1") -> None:
        super().__init__(("127.0.0.1", 0), Documents)
        self.authority, key = f"{folder}/{self.server_port}.pem", f"{folder}/{self.server_port}.key"
        extensions = (
            "-addext",
            f"subjectAltName=IP:127.0.0.1,DNS:{HIDDEN}",
            "-addext",
            "basicConstraints=CA:FALSE",
        )
        new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key)
        run("openssl", "req", "-x509", *new_key, "-out", self.authority, "-subj", "/CN=login", *extensions)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.authority, key)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"https://{host}:{self.server_port}/tenant/"
        self.keys = [jwk("old", alg="RS256", use="sig")]
        # Replaces the response with the key set.
        self.fault: tuple[int, bytes] | None = None
        # While this is cleared, requests for the key set hang.
        self.responds = threading.Event()
        self.responds.set()
        self.fetched_at: list[float] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def flags(self) -> tuple[str, ...]:
        return ("--jwt-issuer", self.url, "--jwt-audience", "shop", "--jwt-authority", self.authority)

    def token(self, kid: str = "old", algorithm: str = "RS256", **changes: object) -> str:
        claims = {"iss": self.url, "aud": "shop", "sub": "ada", "exp": int(time.time()) + 600, **changes}
        return jwt.encode(
            {name: value for name, value in claims.items() if value is not None},
            KEYS[kid],
            algorithm,
            {"kid": kid},
        )


class Documents(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        issuer, (status, body) = self.server, (404, b"")
        if self.path == "/tenant/.well-known/openid-configuration":
            status, body = 200, json.dumps({"issuer": issuer.url, "jwks_uri": f"{issuer.url}keys"}).encode()
        elif self.path == "/tenant/keys":
            issuer.fetched_at.append(time.monotonic())
            issuer.responds.wait(PATIENCE)
            status, body = issuer.fault or (200, json.dumps({"keys": issuer.keys}).encode())
        with contextlib.suppress(OSError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass
