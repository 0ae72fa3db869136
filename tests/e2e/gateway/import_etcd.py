"""Imports a real etcd with one command, and runs `etcdctl` through a gateway on another node.

Usage: import_etcd.py BUILT ROOT. ROOT contains Debian's etcd-server, etcd-client and golang-etcd-server-dev.
"""

import json
import os
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

from servers import PATIENCE, Server, Servers, agree, free_port, servers, wait, wait_for_service

ROOT = os.path.abspath(sys.argv[2])
LEASE_SECONDS = 2


def command(server: Server, *words: str) -> list[str]:
    return [f"{ROOT}/usr/bin/etcdctl", "--endpoints", server.address, *words]


def etcdctl(server: Server, *words: str) -> str:
    return subprocess.run(command(server, *words), stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True).stdout.strip()


def get(server: Server, key: str) -> str:
    return etcdctl(server, "get", key, "--print-value-only")


def start(mesh: Servers) -> tuple[Server, Server]:
    """Starts the import first, so that it has to wait for etcd. Returns etcd and the gateway."""
    port, peers = free_port(), f"http://127.0.0.1:{free_port()}"
    protos = ["--proto", "etcd/etcdserver/etcdserverpb/rpc.proto", "-I", f"{ROOT}/usr/share/gocode/src/go.etcd.io"]
    mesh.node("qmesh", "import", f"grpc://127.0.0.1:{port}", *protos, "--read-only", "Range")
    gateway, clients = mesh.gateway(), f"http://127.0.0.1:{port}"
    urls = ["--listen-client-urls", clients, "--advertise-client-urls", clients, "--listen-peer-urls", peers]
    cluster = ["--initial-advertise-peer-urls", peers, "--initial-cluster", f"default={peers}"]
    etcd = mesh.listening(mesh.start(f"{ROOT}/usr/bin/etcd", "--data-dir", "etcd", *urls, *cluster), port)
    for service in ("KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"):
        wait_for_service(gateway, f"etcdserverpb.{service}")
    return etcd, gateway


def puts_and_watches(mesh: Servers, etcd: Server, gateway: Server) -> None:
    agree("a put", etcdctl(gateway, "put", "colour", "red"), "OK")
    agree("the value, at etcd and at the gateway", (get(etcd, "colour"), get(gateway, "colour")), ("red", "red"))
    log = Path(mesh.folder, f"{len(mesh.running)}-etcdctl.log")
    mesh.start(*command(gateway, "watch", "colour", "--rev", "1"))
    wait("the past event", lambda: "red" in log.read_text())
    etcdctl(etcd, "put", "colour", "blue")
    etcdctl(gateway, "del", "colour")
    wait("the new events", lambda: log.read_text().split() == ["PUT", "colour", "red", "PUT", "colour", "blue", "DELETE", "colour"])
    agree("the members", etcdctl(gateway, "member", "list"), etcdctl(etcd, "member", "list"))


def holds_a_lease(mesh: Servers, gateway: Server) -> None:
    lease = f"{json.loads(etcdctl(gateway, 'lease', 'grant', str(LEASE_SECONDS), '-w', 'json'))['ID']:x}"
    holder = mesh.start(*command(gateway, "lease", "keep-alive", lease))
    etcdctl(gateway, "put", "leader", "ann", "--lease", lease)
    # Longer than a lease, and than the default timeout of a call.
    time.sleep(12)
    agree("a key whose lease is held", get(gateway, "leader"), "ann")
    holder.kill()
    wait("the lease expires", lambda: not get(gateway, "leader"))


def rejects_a_misspelled_enum(gateway: Server) -> None:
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
    agree("NOT_EQUAL", delete_unless_one("NOT_EQUAL")[0], 200)
    status, text = delete_unless_one("not_equal")
    agree(f"not_equal: {text}", (status, "NOT_EQUAL" in text), (400, True))
    agree("the key", get(gateway, "a"), "1")


if __name__ == "__main__":
    with servers() as running:
        direct, through_gateway = start(running)
        puts_and_watches(running, direct, through_gateway)
        holds_a_lease(running, through_gateway)
        rejects_a_misspelled_enum(through_gateway)
    print("import_etcd: ok")
