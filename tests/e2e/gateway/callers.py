#!/usr/bin/env python3
"""TLS, certificates and tokens at a gateway, with curl and Python's ssl as clients.

    callers.py BUILT

BUILT is the directory with `qmesh` and `examples/gateway`. The example runs with the flags that `qmesh_gateway::run` gives it.
"""

import base64
import hashlib
import hmac
import json
import os
import socket
import ssl
import subprocess
import time

from servers import PATIENCE, Server, Servers, agree, free_port, servers, wait

EVERYTHING = ("--gateway-allow", "*")
# A stream whose first item takes a long time to arrive.
SILENT = '{"to":1,"every_ms":60000}'


def run(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=PATIENCE).stdout


def curl(server: Server, host: str, method: str, *options: str, body: str = "{}") -> list[str]:
    """Returns the command for a call over TLS. The host is only an alias for 127.0.0.1."""
    where = ("--noproxy", "*", "--resolve", f"{host}:{server.port}:127.0.0.1", f"https://{host}:{server.port}/shop.Cart/{method}")
    return ["curl", "--silent", "--show-error", "--json", body, *options, *where]


def shop(here: Servers, name: str, *words: str) -> Server:
    port = free_port()
    return here.listening(here.node("examples/gateway", "--name", name, "--gateway", str(port), *EVERYTHING, *words), port)


def stream(command: list[str]) -> subprocess.Popen[str]:
    """Starts curl, and returns once the stream has started."""
    process = subprocess.Popen([*command, "--max-time", str(PATIENCE), "--verbose"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert process.stderr
    status = next(line for line in process.stderr if line.startswith("< HTTP/"))
    agree("the beginning of the stream", status.split()[2], "200")
    return process


def ends_with(process: subprocess.Popen[str], detail: str) -> None:
    problem = json.loads(process.communicate()[0])["error"]
    agree("the end of the stream", (problem["code"], detail in problem["detail"]), ("PERMISSION_DENIED", True))


def certificates_of_the_mesh(here: Servers) -> None:
    server = shop(here, "shop")
    run(f"{here.built}/qmesh", "ca", "issue", "ops", "--client", "--out", f"{here.folder}/ops", "--data-dir", here.data_dir)
    trust = ("--cacert", f"{here.folder}/ops/authority.pem")
    own = (*trust, "--cert", f"{here.folder}/ops/ops.pem", "--key", f"{here.folder}/ops/ops.key.pem")
    for version, number in (("--http2", "2"), ("--http1.1", "1.1")):
        agree("the name and the version", run(*curl(server, "shop", "Whoami", *own, version, "-w", " %{http_version}")), f'"client/ops" {number}')
    agree("without a certificate", json.loads(run(*curl(server, "shop", "Whoami", *trust)))["status"], 401)
    agree("another name than the node's", subprocess.run(curl(server, "other", "Whoami", *own), capture_output=True).returncode, 60)

    running = stream(curl(server, "shop", "Count", *own, body=SILENT))
    run(f"{here.built}/qmesh", "ca", "revoke", "ops", "--client", "--data-dir", here.data_dir)
    ends_with(running, "revoked")
    agree("a revoked certificate gets in", subprocess.run(curl(server, "shop", "Whoami", *own), capture_output=True).returncode == 0, False)
    print("the node's certificate serves, a client's certificate names it, and a revocation ends its stream")


def make_certificate(path: str) -> None:
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{path}.key")
    run("openssl", "req", "-x509", *key, "-out", f"{path}.pem", "-subj", "/CN=shop", "-addext", "subjectAltName=DNS:api.shop.example")


def protocol(server: Server, authority: str, *offered: str) -> str | None:
    """Returns the protocol negotiated by ALPN, or nothing if the certificate was not issued by this CA."""
    context = ssl.create_default_context(cafile=authority)
    context.set_alpn_protocols(offered)
    try:
        with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as plain, context.wrap_socket(plain, server_hostname="api.shop.example") as tls:
            return tls.selected_alpn_protocol()
    except ssl.SSLCertVerificationError:
        return None


def public_certificate(here: Servers) -> None:
    path, renewed = f"{here.folder}/public", f"{here.folder}/renewed"
    make_certificate(path)
    server = shop(here, "public", "--gateway-cert", f"{path}.pem", "--gateway-key", f"{path}.key", "--without-proof", "anonymous")
    agree("ALPN", [protocol(server, f"{path}.pem", *offered) for offered in (("http/1.1", "h2"), ("http/1.1",))], ["h2", "http/1.1"])
    trust = ("--cacert", f"{path}.pem")
    for scheme, status in (("https", "200"), ("http", "403")):
        origin = ("-H", f"Origin: {scheme}://api.shop.example:{server.port}")
        agree(f"a page by {scheme}", run(*curl(server, "api.shop.example", "Total", *trust, *origin, "-o", os.devnull, "-w", "%{http_code}")), status)

    # The request body is still in transit when the gateway makes its decision.
    with open(f"{here.folder}/large.json", "w") as large:
        large.write(" " * 200_000)
    refused = run(*curl(server, "api.shop.example", "Nothing", *trust, body=f"@{large.name}"))
    agree("an early refusal", json.loads(refused)["status"], 404)

    make_certificate(renewed)
    agree("before the renewal", protocol(server, f"{renewed}.pem", "h2"), None)
    for ending in ("key", "pem"):
        os.replace(f"{renewed}.{ending}", f"{path}.{ending}")
    wait("the renewed certificate", lambda: protocol(server, f"{path}.pem", "h2"))
    print("a public certificate serves, and is renewed from its files")


def expiring_token(here: Servers) -> None:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    secret, keys = os.urandom(32), f"{here.folder}/keys.json"
    with open(keys, "w") as file:
        json.dump({"keys": [{"kty": "oct", "k": encoded(secret)}]}, file)
    server = shop(here, "tokens", "--jwt-keys", keys, "--jwt-issuer", "login", "--jwt-audience", "shop")
    claims = {"sub": "ada", "iss": "login", "aud": "shop", "exp": int(time.time()) + 5}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    token = f"{signed}.{encoded(hmac.digest(secret, signed.encode(), hashlib.sha256))}"
    options = ("--cacert", f"{here.folder}/ops/authority.pem", "--oauth2-bearer", token)
    ends_with(stream(curl(server, "tokens", "Count", *options, body=SILENT)), "expired")
    wait("the refusal of the token", lambda: "UNAUTHENTICATED" in run(*curl(server, "tokens", "Whoami", *options)))
    print("a stream ends with its token")


if __name__ == "__main__":
    with servers() as started:
        certificates_of_the_mesh(started)
        public_certificate(started)
        expiring_token(started)
