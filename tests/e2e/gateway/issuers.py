#!/usr/bin/env python3
"""JWTs in the shapes of real identity providers, signed by PyJWT, from a mock issuer on loopback.

    issuers.py BUILT

BUILT is the directory with `qmesh` and `examples/gateway`.
"""

import contextlib
import http.client
import json
import os
import select
import socket
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import jwt
from callers import SILENT, ends_with, run, shop, stream
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from servers import PATIENCE, Server, Servers, agree, free_port, servers, wait
from sockets import GraphQlSocket

# Only the mock proxy knows this name.
HIDDEN = "login.example"
TOKEN = "0123456789abcdef"
KEYS: dict[str, Any] = {name: rsa.generate_private_key(65537, 2048) for name in ("old", "new", "enc", "padded")}
KEYS |= {"p256": ec.generate_private_key(ec.SECP256R1()), "p521": ec.generate_private_key(ec.SECP521R1())}


def jwk(kid: str, **members: str) -> dict[str, Any]:
    kind = jwt.algorithms.RSAAlgorithm if isinstance(KEYS[kid], rsa.RSAPrivateKey) else jwt.algorithms.ECAlgorithm
    key = json.loads(kind.to_jwk(KEYS[kid].public_key()))
    return {name: value for name, value in key.items() if name != "key_ops"} | {"kid": kid, **members}


class Issuer(ThreadingHTTPServer):
    """An OpenID provider over HTTPS."""

    def __init__(self, folder: str, host: str = "127.0.0.1") -> None:
        super().__init__(("127.0.0.1", 0), Documents)
        self.authority, key = f"{folder}/{self.server_port}.pem", f"{folder}/{self.server_port}.key"
        extensions = ("-addext", f"subjectAltName=IP:127.0.0.1,DNS:{HIDDEN}", "-addext", "basicConstraints=CA:FALSE")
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
        return jwt.encode({name: value for name, value in claims.items() if value is not None}, KEYS[kid], algorithm, {"kid": kid})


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


class Tunnel(BaseHTTPRequestHandler):
    """An HTTP proxy that connects `HIDDEN` to loopback."""

    def do_CONNECT(self) -> None:
        host, port = self.path.split(":")
        agree("the proxy's target", host, HIDDEN)
        with socket.create_connection(("127.0.0.1", int(port)), PATIENCE) as target, contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {target: self.connection, self.connection: target}
            while (ready := select.select(list(other), [], [], PATIENCE)[0]) and (data := ready[0].recv(65536)):
                other[ready[0]].sendall(data)


def whoami(server: Server, token: str) -> object:
    """Returns the caller's name, or the status of the rejection."""
    with contextlib.closing(http.client.HTTPConnection(server.address, timeout=PATIENCE)) as connection:
        connection.request("POST", "/shop.Cart/Whoami", headers={"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else response.status


def open_stream(server: Server, token: str) -> subprocess.Popen[str]:
    return stream(["curl", "--silent", "--noproxy", "*", "--json", SILENT, "--oauth2-bearer", token, f"{server.url}/shop.Cart/Count"])


def log(here: Servers, server: Server) -> str:
    [path] = Path(here.folder).glob(f"{here.running.index(server.process)}-*.log")
    return path.read_text()


def logged(here: Servers, server: Server, text: str) -> None:
    wait(f"a log line with {text}", lambda: text in log(here, server))


def subjects_and_checks(here: Servers) -> None:
    issuer = Issuer(here.folder)
    issuer.keys += [jwk("enc", use="enc", alg="RSA-OAEP"), jwk("p256"), jwk("p521", alg="ES512")]
    issuer.keys.append(jwk("padded", n=jwt.utils.base64url_encode(b"\0" + jwt.utils.base64url_decode(jwk("padded")["n"])).decode()))
    tokens = Path(here.folder, "shared-names")
    tokens.write_text(f"ada {'a' * 16}\nbob {'b' * 16}\n")
    server = shop(here, "shapes", *issuer.flags(), "--tokens", str(tokens))
    agree("a token", whoami(server, "b" * 16), "client/bob")
    agree("a modulus with a leading zero", whoami(server, issuer.token("padded")), "client/ada")
    subjects = ["auth0|123", "AbC@clients", "Kq7_Zr-" * 6 + "x", "system:serviceaccount:shop:web", "f:1c:ann", "ann@example.com", "Ann", "ann", "cli"]
    names = [whoami(server, issuer.token(sub=subject)) for subject in subjects]
    agree("the names", names, [run(f"{here.built}/qmesh", "subject", subject).strip() for subject in subjects])
    agree("distinct names", (len(set(names)), "client/ann" in names, "client/cli" in names), (len(subjects), True, False))
    for token in (issuer.token("p256", "ES256"), issuer.token("p521", "ES512"), issuer.token(nbf=int(time.time()) + 20, aud=["shop", "x"])):
        agree("a valid token", whoami(server, token), "client/ada")
    logged(here, server, "has the name of a token")
    agree("one warning", ["client/ada" in line for line in log(here, server).splitlines() if "has the name of a token" in line], [True])
    for token, reason in (
        (issuer.token(iss=issuer.url[:-1]), f'its issuer is "{issuer.url[:-1]}", not "{issuer.url}"'),
        (issuer.token(aud=None, client_id="shop"), "the claim `aud`, is missing"),
        (issuer.token(exp=1), "it expired"),
        (issuer.token("old", "PS512"), 'is not for the algorithm "PS512"'),
        (issuer.token("enc"), 'its key id is "enc"'),
    ):
        agree(reason, [whoami(server, token) for _ in range(1 if "key id" in reason else 20)][-1], 401)
        logged(here, server, reason)
        agree("the log has a part of the token", any(part in log(here, server) for part in token.split(".")), False)
    agree("the log is rate-limited", log(here, server).count("a token is rejected") < 20, True)

    claims = ("--jwt-name-claim", "email", "--jwt-audience-claim", "client_id")
    server = shop(here, "claims", *issuer.flags(), *claims, "--jwt-keys", f"{issuer.url}keys")
    for is_verified, by_entra, expected in ((True, None, names[5]), (None, True, names[5]), (False, True, 401), (None, None, 401)):
        token = issuer.token(aud=None, client_id="shop", email="ann@example.com", email_verified=is_verified, xms_edov=by_entra)
        agree("other claims", whoami(server, token), expected)
    print("every subject gets its name, and the log names the check that failed")


def rotation_and_outages(here: Servers) -> None:
    issuer, metrics = Issuer(here.folder), free_port()
    server = shop(here, "rotation", *issuer.flags())
    running, session = open_stream(server, issuer.token()), GraphQlSocket(server.port, issuer.token())
    issuer.keys = [jwk("new")]
    with ThreadPoolExecutor(16) as pool:
        answers = list(pool.map(lambda kid: whoami(server, issuer.token(kid)), ["enc"] * 15 + ["new"]))
    agree("the first token of a new key, among unknown keys", answers, [401] * 15 + ["client/ada"])
    gaps = [later - earlier for earlier, later in zip(issuer.fetched_at, issuer.fetched_at[1:], strict=False)]
    agree(f"fetches are rate-limited: {gaps}", min(gaps) >= 2, True)
    ends_with(running, "withdrawn")
    agree("the socket of a withdrawn key", session.receive(), 4403)

    issuer.fault = (200, b" " * (2 << 20))
    agree("during an outage", [whoami(server, issuer.token(kid)) for kid in ("old", "new")], [503, "client/ada"])
    logged(here, server, "the response has more than")
    server.process.terminate()
    server.process.wait(PATIENCE)
    issuer.fault = (500, b"")
    issuer.responds.clear()
    server = shop(here, "rotation", *issuer.flags(), "--metrics", str(metrics))
    agree("after a start during the outage", whoami(server, issuer.token("new")), "client/ada")
    agree("the token waited for the fetch to fail", "cannot load the keys" in log(here, server), False)
    issuer.responds.set()
    logged(here, server, "responded with 500")
    [stale] = [line for line in run("curl", "--noproxy", "*", f"127.0.0.1:{metrics}/metrics").splitlines() if line.startswith("qmesh_callers_stale")]
    agree("the metric", stale.split()[-1], "1")
    issuer.keys, issuer.fault = [jwk("old")], None
    agree("after the outage", whoami(server, issuer.token()), "client/ada")
    print("keys rotate, withdrawn keys end streams and sockets, and the last set survives an outage")


def reaching_the_issuer(here: Servers) -> None:
    issuer = Issuer(here.folder)
    server = shop(here, "untrusted", *issuer.flags()[:4])
    logged(here, server, "invalid peer certificate")
    server = shop(here, "slash", "--jwt-issuer", issuer.url[:-1], *issuer.flags()[2:])
    logged(here, server, f'the issuer calls itself "{issuer.url}"')

    issuer, proxy = Issuer(here.folder, HIDDEN), ThreadingHTTPServer(("127.0.0.1", 0), Tunnel)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    os.environ.update(HTTPS_PROXY=f"http://127.0.0.1:{proxy.server_port}", SSL_CERT_FILE=issuer.authority)
    server = shop(here, "proxied", *issuer.flags()[:4])
    del os.environ["HTTPS_PROXY"], os.environ["SSL_CERT_FILE"]
    agree("through a proxy, with the system's roots", whoami(server, issuer.token()), "client/ada")
    print("the issuer is verified, and is reached through a proxy")


def other_listeners(here: Servers) -> None:
    issuer, tokens, port = Issuer(here.folder), Path(here.folder, "tokens"), free_port()
    tokens.write_text(f"billing {TOKEN}\n", encoding="utf-16")
    here.listening(here.node("qmesh", "topic", "serve", "--nats", str(port), "--tokens", str(tokens), *issuer.flags()), port)
    server = shop(here, "files", "--tokens", str(tokens))

    def nats(token: str) -> Any:
        lines = socket.create_connection(("127.0.0.1", port), PATIENCE).makefile("rwb", 0)
        lines.write(f'CONNECT {{"verbose":false,"auth_token":"{token}"}}\r\nPING\r\n'.encode())
        agree("NATS", [lines.readline()[:4] for _ in range(2)], [b"INFO", b"PONG"])
        return lines

    running, clients = open_stream(server, TOKEN), [nats(TOKEN), nats(issuer.token(sub="auth0|123"))]
    issuer.keys = [jwk("new")]
    tokens.write_text(f"billing {TOKEN[::-1]}\n", encoding="utf-16")
    nats(issuer.token("new"))
    agree("NATS after the withdrawal", [client.readline() for client in clients], [b"-ERR 'Authorization Violation'\r\n"] * 2)
    ends_with(running, "withdrawn")
    agree("the tokens of the new file", [whoami(server, token) for token in (TOKEN, TOKEN[::-1])], [401, "client/billing"])
    print("the token file reloads, and NATS follows tokens and keys too")


if __name__ == "__main__":
    for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[variable]
    with servers() as started:
        for test in (subjects_and_checks, rotation_and_outages, reaching_the_issuer, other_listeners):
            test(started)
