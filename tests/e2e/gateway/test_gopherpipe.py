"""GopherPipe's calls to `qmesh-interop`, with Go's own encoding/gob and crypto/tls as the client in the folder `go`."""

from pathlib import Path

import pytest

from e2e.gateway.servers import HERE, GatewayMesh, Server, listening, run
from e2e.gateway.shop import issue_ops, make_certificate
from e2e.support.ports import free_port

TIME_MAX = 180


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("gopherpipe") / "client"
    run("go", "build", "-o", path, *sorted(HERE.glob("go/*.go")), timeout=TIME_MAX)
    return path


def mirror(mesh: GatewayMesh, name: str, rule: str, *words: str) -> Server:
    port = free_port()
    flags = ("--name", name, "--gopherpipe", f"{port}{rule}", "--gateway-allow", "*", *words)
    return listening(mesh.spawn(*flags, program="qmesh-interop"), port)


def own_certificate(mesh: GatewayMesh) -> list[Path]:
    issue_ops(mesh)
    return [mesh.folder / "ops/ops.pem", mesh.folder / "ops/ops.key.pem"]


def test_plaintext(mesh: GatewayMesh, client: Path) -> None:
    server = mirror(mesh, "mirror", "?as=gopher")
    run(client, server.address, "client/gopher", timeout=TIME_MAX)


def test_tls_with_the_certificate_of_the_node(mesh: GatewayMesh, client: Path) -> None:
    server = mirror(mesh, "mirror", "?as=gopher")
    trust = ("spiffe://dev/node/mirror", mesh.folder / "ops/authority.pem")
    run(client, server.address, "client/ops", *trust, *own_certificate(mesh), timeout=TIME_MAX)


def test_tls_with_a_public_certificate(mesh: GatewayMesh, client: Path) -> None:
    public = f"{mesh.folder}/public"
    make_certificate(public)
    server = mirror(mesh, "public", "", "--gateway-cert", f"{public}.pem", "--gateway-key", f"{public}.key")
    trust = ("api.shop.example", f"{public}.pem")
    run(client, server.address, "client/ops", *trust, *own_certificate(mesh), timeout=TIME_MAX)
