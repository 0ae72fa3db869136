"""Imports a real etcd with one command, and runs `etcdctl` through a gateway on another node.

`tests/long etcd` unpacks Debian's etcd-server, etcd-client and golang-etcd-server-dev into target/etcd.
"""

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest

from e2e.gateway.servers import GatewayMesh, Server, listening, run, wait_for_service
from e2e.support.paths import TARGET
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

pytestmark = pytest.mark.long

UNPACKED = TARGET / "etcd"
LEASE_SECONDS = 2


def command(server: Server, *words: str) -> list[str]:
    return [f"{UNPACKED}/usr/bin/etcdctl", "--endpoints", server.address, *words]


def etcdctl(server: Server, *words: str) -> str:
    return run(*command(server, *words)).strip()


def get(server: Server, key: str) -> str:
    return etcdctl(server, "get", key, "--print-value-only")


@pytest.fixture(scope="module")
def mesh() -> Iterator[GatewayMesh]:
    with GatewayMesh() as mesh:
        yield mesh


@pytest.fixture(scope="module")
def servers(mesh: GatewayMesh) -> tuple[Server, Server]:
    """Starts the import first, so that it has to wait for etcd. Returns etcd and the gateway."""
    port, peers = free_port(), f"http://127.0.0.1:{free_port()}"
    protos = ["--proto", "etcd/etcdserver/etcdserverpb/rpc.proto", "-I", f"{UNPACKED}/usr/share/gocode/src/go.etcd.io"]
    mesh.spawn("import", f"grpc://127.0.0.1:{port}", *protos, "--read-only", "Range")
    gateway, clients = mesh.gateway(), f"http://127.0.0.1:{port}"
    urls = ["--listen-client-urls", clients, "--advertise-client-urls", clients, "--listen-peer-urls", peers]
    cluster = ["--initial-advertise-peer-urls", peers, "--initial-cluster", f"default={peers}"]
    etcd = listening(mesh.start("etcd", f"{UNPACKED}/usr/bin/etcd", "--data-dir", "etcd", *urls, *cluster), port)
    for service in ("KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"):
        wait_for_service(gateway, f"etcdserverpb.{service}")
    return etcd, gateway


def test_puts_and_watches(mesh: GatewayMesh, servers: tuple[Server, Server]) -> None:
    etcd, gateway = servers
    assert etcdctl(gateway, "put", "colour", "red") == "OK", "a put"
    assert (get(etcd, "colour"), get(gateway, "colour")) == ("red", "red"), "the value, at etcd and at the gateway"
    log = mesh.log("watch")
    mesh.start("watch", *command(gateway, "watch", "colour", "--rev", "1"))
    wait("the past event", lambda: "red" in log.read_text())
    etcdctl(etcd, "put", "colour", "blue")
    etcdctl(gateway, "del", "colour")
    wait("the new events", lambda: log.read_text().split() == ["PUT", "colour", "red", "PUT", "colour", "blue", "DELETE", "colour"])
    assert etcdctl(gateway, "member", "list") == etcdctl(etcd, "member", "list"), "the members"


def test_holds_a_lease(mesh: GatewayMesh, servers: tuple[Server, Server]) -> None:
    _, gateway = servers
    lease = f"{json.loads(etcdctl(gateway, 'lease', 'grant', str(LEASE_SECONDS), '-w', 'json'))['ID']:x}"
    holder = mesh.start("holder", *command(gateway, "lease", "keep-alive", lease))
    etcdctl(gateway, "put", "leader", "ann", "--lease", lease)
    # Longer than a lease, and than the default timeout of a call.
    time.sleep(12)
    assert get(gateway, "leader") == "ann", "a key whose lease is held"
    holder.kill()
    wait("the lease expires", lambda: not get(gateway, "leader"))


def test_rejects_a_misspelled_enum(servers: tuple[Server, Server]) -> None:
    _, gateway = servers

    def delete_unless_one(result: str) -> tuple[int, str]:
        compare = {"key": "YQ==", "target": "VALUE", "result": result, "value": "MQ=="}
        body = json.dumps({"compare": [compare], "success": [{"requestDeleteRange": {"key": "YQ=="}}]}).encode()
        request = urllib.request.Request(f"{gateway.url}/etcdserverpb.KV/Txn", body, {"content-type": "application/json"})
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    etcdctl(gateway, "put", "a", "1")
    assert delete_unless_one("NOT_EQUAL")[0] == 200, "NOT_EQUAL"
    status, text = delete_unless_one("not_equal")
    assert (status, "NOT_EQUAL" in text) == (400, True), f"not_equal: {text}"
    assert get(gateway, "a") == "1", "the key"
