"""JWTs in the shapes of real identity providers, signed by PyJWT, from a mock issuer on loopback."""

import contextlib
import http.client
import json
import select
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import jwt
import pytest

from e2e.gateway.issuer import HIDDEN, Issuer, jwk
from e2e.gateway.servers import GatewayMesh, Server, listening, run
from e2e.gateway.shop import SILENT, ends_with, shop, stream
from e2e.gateway.sockets import GraphQlSocket
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

pytestmark = pytest.mark.usefixtures("without_proxies")

TOKEN = "0123456789abcdef"


class Tunnel(BaseHTTPRequestHandler):
    """An HTTP proxy that connects `HIDDEN` to loopback."""

    def do_CONNECT(self) -> None:
        host, port = self.path.split(":")
        assert host == HIDDEN, "the proxy's target"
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


def log(mesh: GatewayMesh, server: Server) -> str:
    return mesh.log_of(server.process).read_text()


def logged(mesh: GatewayMesh, server: Server, text: str) -> None:
    wait(f"a log line with {text}", lambda: text in log(mesh, server))


def test_every_subject_gets_its_name_and_the_log_names_the_check_that_failed(mesh: GatewayMesh) -> None:
    issuer = Issuer(mesh.folder)
    issuer.keys += [jwk("enc", use="enc", alg="RSA-OAEP"), jwk("p256"), jwk("p521", alg="ES512")]
    issuer.keys.append(jwk("padded", n=jwt.utils.base64url_encode(b"\0" + jwt.utils.base64url_decode(jwk("padded")["n"])).decode()))
    tokens = Path(mesh.folder, "shared-names")
    tokens.write_text(f"ada {'a' * 16}\nbob {'b' * 16}\n")
    server = shop(mesh, "shapes", *issuer.flags(), "--tokens", str(tokens))
    assert whoami(server, "b" * 16) == "client/bob", "a token"
    assert whoami(server, issuer.token("padded")) == "client/ada", "a modulus with a leading zero"
    subjects = ["auth0|123", "AbC@clients", "Kq7_Zr-" * 6 + "x", "system:serviceaccount:shop:web", "f:1c:ann", "ann@example.com", "Ann", "ann", "cli"]
    names = [whoami(server, issuer.token(sub=subject)) for subject in subjects]
    assert names == [run(mesh.qmesh, "subject", subject).strip() for subject in subjects], "the names"
    assert (len(set(names)), "client/ann" in names, "client/cli" in names) == (len(subjects), True, False), "distinct names"
    for token in (issuer.token("p256", "ES256"), issuer.token("p521", "ES512"), issuer.token(nbf=int(time.time()) + 20, aud=["shop", "x"])):
        assert whoami(server, token) == "client/ada", "a valid token"
    logged(mesh, server, "has the name of a token")
    assert ["client/ada" in line for line in log(mesh, server).splitlines() if "has the name of a token" in line] == [True], "one warning"
    for token, reason in (
        (issuer.token(iss=issuer.url[:-1]), f'its issuer is "{issuer.url[:-1]}", not "{issuer.url}"'),
        (issuer.token(aud=None, client_id="shop"), "the claim `aud`, is missing"),
        (issuer.token(exp=1), "it expired"),
        (issuer.token("old", "PS512"), 'is not for the algorithm "PS512"'),
        (issuer.token("enc"), 'its key id is "enc"'),
    ):
        assert [whoami(server, token) for _ in range(1 if "key id" in reason else 20)][-1] == 401, reason
        logged(mesh, server, reason)
        assert not any(part in log(mesh, server) for part in token.split(".")), "the log has a part of the token"
    assert log(mesh, server).count("a token is rejected") < 20, "the log is rate-limited"

    claims = ("--jwt-name-claim", "email", "--jwt-audience-claim", "client_id")
    server = shop(mesh, "claims", *issuer.flags(), *claims, "--jwt-keys", f"{issuer.url}keys")
    for is_verified, by_entra, expected in ((True, None, names[5]), (None, True, names[5]), (False, True, 401), (None, None, 401)):
        token = issuer.token(aud=None, client_id="shop", email="ann@example.com", email_verified=is_verified, xms_edov=by_entra)
        assert whoami(server, token) == expected, "other claims"


def test_keys_rotate_and_the_last_set_survives_an_outage(mesh: GatewayMesh) -> None:
    issuer, metrics = Issuer(mesh.folder), free_port()
    server = shop(mesh, "rotation", *issuer.flags())
    running, session = open_stream(server, issuer.token()), GraphQlSocket(server.port, issuer.token())
    issuer.keys = [jwk("new")]
    with ThreadPoolExecutor(16) as pool:
        answers = list(pool.map(lambda kid: whoami(server, issuer.token(kid)), ["enc"] * 15 + ["new"]))
    assert answers == [401] * 15 + ["client/ada"], "the first token of a new key, among unknown keys"
    gaps = [later - earlier for earlier, later in zip(issuer.fetched_at, issuer.fetched_at[1:], strict=False)]
    assert min(gaps) >= 2, f"fetches are rate-limited: {gaps}"
    ends_with(running, "withdrawn")
    assert session.receive() == 4403, "the socket of a withdrawn key"

    issuer.fault = (200, b" " * (2 << 20))
    assert [whoami(server, issuer.token(kid)) for kid in ("old", "new")] == [503, "client/ada"], "during an outage"
    logged(mesh, server, "the response has more than")
    server.process.terminate()
    server.process.wait(PATIENCE)
    issuer.fault = (500, b"")
    issuer.responds.clear()
    server = shop(mesh, "rotation", *issuer.flags(), "--metrics", str(metrics))
    assert whoami(server, issuer.token("new")) == "client/ada", "after a start during the outage"
    assert "cannot load the keys" not in log(mesh, server), "the token waited for the fetch to fail"
    issuer.responds.set()
    logged(mesh, server, "responded with 500")
    [stale] = [line for line in run("curl", "--noproxy", "*", f"127.0.0.1:{metrics}/metrics").splitlines() if line.startswith("qmesh_callers_stale")]
    assert stale.split()[-1] == "1", "the metric"
    issuer.keys, issuer.fault = [jwk("old")], None
    assert whoami(server, issuer.token()) == "client/ada", "after the outage"


def test_the_issuer_is_verified_and_is_reached_through_a_proxy(mesh: GatewayMesh) -> None:
    issuer = Issuer(mesh.folder)
    server = shop(mesh, "untrusted", *issuer.flags()[:4])
    logged(mesh, server, "invalid peer certificate")
    server = shop(mesh, "slash", "--jwt-issuer", issuer.url[:-1], *issuer.flags()[2:])
    logged(mesh, server, f'the issuer calls itself "{issuer.url}"')

    issuer, proxy = Issuer(mesh.folder, HIDDEN), ThreadingHTTPServer(("127.0.0.1", 0), Tunnel)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    variables = {"HTTPS_PROXY": f"http://127.0.0.1:{proxy.server_port}", "SSL_CERT_FILE": issuer.authority}
    server = shop(mesh, "proxied", *issuer.flags()[:4], variables=variables)
    assert whoami(server, issuer.token()) == "client/ada", "through a proxy, with the system's roots"


def test_the_token_file_reloads_and_nats_follows_tokens_and_keys(mesh: GatewayMesh) -> None:
    issuer, tokens, port = Issuer(mesh.folder), Path(mesh.folder, "tokens"), free_port()
    tokens.write_text(f"billing {TOKEN}\n", encoding="utf-16")
    listening(mesh.spawn("topic", "serve", "--nats", str(port), "--tokens", str(tokens), *issuer.flags()), port)
    server = shop(mesh, "files", "--tokens", str(tokens))

    def nats(token: str) -> Any:
        lines = socket.create_connection(("127.0.0.1", port), PATIENCE).makefile("rwb", 0)
        lines.write(f'CONNECT {{"verbose":false,"auth_token":"{token}"}}\r\nPING\r\n'.encode())
        assert [lines.readline()[:4] for _ in range(2)] == [b"INFO", b"PONG"], "NATS"
        return lines

    running, clients = open_stream(server, TOKEN), [nats(TOKEN), nats(issuer.token(sub="auth0|123"))]
    issuer.keys = [jwk("new")]
    tokens.write_text(f"billing {TOKEN[::-1]}\n", encoding="utf-16")
    nats(issuer.token("new"))
    assert [client.readline() for client in clients] == [b"-ERR 'Authorization Violation'\r\n"] * 2, "NATS after the withdrawal"
    ends_with(running, "withdrawn")
    assert [whoami(server, token) for token in (TOKEN, TOKEN[::-1])] == [401, "client/billing"], "the tokens of the new file"
