"""TLS, certificates and tokens at a gateway, with curl and Python's ssl as clients.

The example `gateway` runs with the flags that `qmesh_gateway::run` gives it.
"""

import base64
import hashlib
import hmac
import json
import os
import socket
import ssl
import time

from e2e.gateway.servers import GatewayMesh, Server, attempt, run
from e2e.gateway.shop import SILENT, ends_with, issue_ops, make_certificate, shop, stream
from e2e.support.waiting import PATIENCE, wait


def curl(server: Server, host: str, method: str, *options: str, body: str = "{}") -> list[str]:
    """Returns the command for a call over TLS. The host is only an alias for 127.0.0.1."""
    where = ("--noproxy", "*", "--resolve", f"{host}:{server.port}:127.0.0.1", f"https://{host}:{server.port}/shop.Cart/{method}")
    return ["curl", "--silent", "--show-error", "--json", body, *options, *where]


def test_certificates_of_the_mesh_name_both_sides_and_a_revocation_ends_a_stream(mesh: GatewayMesh) -> None:
    server = shop(mesh, "shop")
    issue_ops(mesh)
    trust = ("--cacert", f"{mesh.folder}/ops/authority.pem")
    own = (*trust, "--cert", f"{mesh.folder}/ops/ops.pem", "--key", f"{mesh.folder}/ops/ops.key.pem")
    for version, number in (("--http2", "2"), ("--http1.1", "1.1")):
        assert run(*curl(server, "shop", "Whoami", *own, version, "-w", " %{http_version}")) == f'"client/ops" {number}', "the name and the version"
    assert json.loads(run(*curl(server, "shop", "Whoami", *trust)))["status"] == 401, "without a certificate"
    assert attempt(*curl(server, "other", "Whoami", *own)).returncode == 60, "another name than the node's"

    running = stream(curl(server, "shop", "Count", *own, body=SILENT))
    mesh.run("ca", "revoke", "ops", "--client", timeout=PATIENCE)
    ends_with(running, "revoked")
    assert attempt(*curl(server, "shop", "Whoami", *own)).returncode != 0, "a revoked certificate"


def protocol(server: Server, authority: str, *offered: str) -> str | None:
    """Returns the protocol negotiated by ALPN, or nothing if the certificate was not issued by this CA."""
    context = ssl.create_default_context(cafile=authority)
    context.set_alpn_protocols(offered)
    try:
        with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as plain, context.wrap_socket(plain, server_hostname="api.shop.example") as tls:
            return tls.selected_alpn_protocol()
    except ssl.SSLCertVerificationError:
        return None


def test_a_public_certificate_serves_and_is_renewed_from_its_files(mesh: GatewayMesh) -> None:
    path, renewed = f"{mesh.folder}/public", f"{mesh.folder}/renewed"
    make_certificate(path)
    server = shop(mesh, "public", "--gateway-cert", f"{path}.pem", "--gateway-key", f"{path}.key", "--without-proof", "anonymous")
    assert [protocol(server, f"{path}.pem", *offered) for offered in (("http/1.1", "h2"), ("http/1.1",))] == ["h2", "http/1.1"], "ALPN"
    trust = ("--cacert", f"{path}.pem")
    for scheme, status in (("https", "200"), ("http", "403")):
        origin = ("-H", f"Origin: {scheme}://api.shop.example:{server.port}")
        assert run(*curl(server, "api.shop.example", "Total", *trust, *origin, "-o", os.devnull, "-w", "%{http_code}")) == status, f"a page by {scheme}"

    # The request body is still in transit when the gateway makes its decision.
    with open(f"{mesh.folder}/large.json", "w") as large:
        large.write(" " * 200_000)
    refused = run(*curl(server, "api.shop.example", "Nothing", *trust, body=f"@{large.name}"))
    assert json.loads(refused)["status"] == 404, "an early refusal"

    make_certificate(renewed)
    assert protocol(server, f"{renewed}.pem", "h2") is None, "before the renewal"
    for ending in ("key", "pem"):
        os.replace(f"{renewed}.{ending}", f"{path}.{ending}")
    wait("the renewed certificate", lambda: protocol(server, f"{path}.pem", "h2"))


def test_a_stream_ends_with_its_token(mesh: GatewayMesh) -> None:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    secret, keys = os.urandom(32), f"{mesh.folder}/keys.json"
    with open(keys, "w") as file:
        json.dump({"keys": [{"kty": "oct", "k": encoded(secret)}]}, file)
    server = shop(mesh, "tokens", "--jwt-keys", keys, "--jwt-issuer", "login", "--jwt-audience", "shop")
    issue_ops(mesh)
    claims = {"sub": "ada", "iss": "login", "aud": "shop", "exp": int(time.time()) + 5}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    token = f"{signed}.{encoded(hmac.digest(secret, signed.encode(), hashlib.sha256))}"
    options = ("--cacert", f"{mesh.folder}/ops/authority.pem", "--oauth2-bearer", token)
    ends_with(stream(curl(server, "tokens", "Count", *options, body=SILENT)), "expired")
    wait("the refusal of the token", lambda: "UNAUTHENTICATED" in run(*curl(server, "tokens", "Whoami", *options)))
