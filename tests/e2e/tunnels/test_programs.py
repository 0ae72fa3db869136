"""Runs real programs through tunnels. `speed.py` measures the overhead.

PostgreSQL, Redis, socat, haproxy and curl come from Debian, and all stay on the loopback interface. When run as root,
PostgreSQL runs as the user postgres, which its package creates.

Two PostgreSQL servers share one name: sessions are balanced across them, Ctrl-C in psql reaches the server that is running the query, and
pgbench leaves the same sums as without a tunnel.
"""

import hashlib
import os
import signal
import subprocess
from collections.abc import Iterator

import pytest

from e2e.support.ports import free_port
from e2e.support.processes import run
from e2e.support.waiting import PATIENCE, wait
from e2e.tunnels.databases import ask, at, pgbench, start_postgres, start_redis
from e2e.tunnels.forwarding import ForwardingMesh


@pytest.fixture
def mesh() -> Iterator[ForwardingMesh]:
    with ForwardingMesh() as mesh:
        yield mesh


def test_databases(mesh: ForwardingMesh) -> None:
    servers = [start_postgres(mesh, "postgres-1"), start_postgres(mesh, "postgres-2")]
    for server in servers:
        mesh.expose(server, "db")
    both = mesh.forward("db", "--protocol", "postgres", "--name", "app")

    def has_both_nearby() -> bool:
        """A session starts on QUIC, whose first round trips can be long enough on a busy host to make a server count as far."""
        nodes = mesh.ask("nodes", "--node", "app")
        return [node["path"] for node in nodes if "db" in node["services"]] == ["unix", "unix"]

    wait("a Unix session with each server", has_both_nearby)

    def asleep() -> list[int]:
        query = "select count(*) from pg_stat_activity where query like 'select pg_sleep%' and state = 'active'"
        return [int(ask(server, query)) for server in servers]

    # Ctrl-C in psql opens a connection of its own, which has to reach the server that sleeps.
    sleepers: list[subprocess.Popen[bytes]] = []
    for _ in range(6):
        psql = ["psql", *at(both), "--no-psqlrc", "--command", "select pg_sleep(60)", "postgres"]
        sleepers.append(subprocess.Popen(psql, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        wait("a session", lambda: sum(asleep()) == len(sleepers))
    assert asleep() == [3, 3], f"the sessions are not spread: {asleep()}"
    for number, sleeper in enumerate(sleepers, 1):
        sleeper.send_signal(signal.SIGINT)
        told = sleeper.communicate(timeout=PATIENCE)[1].decode()
        assert "canceling statement due to user request" in told, f"Ctrl-C did not reach the server: {told}"
        assert sum(asleep()) == len(sleepers) - number, "another session was cancelled"

    # All clients write, to both servers. The data that pgbench wrote must be consistent on each.
    pgbench(both, 2)
    for server in servers:
        sums = "(select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers)"
        told = ask(server, f"select count(*) > 0, sum(delta) = all (array[{sums}]) from pgbench_history")
        assert told == "t|t", f"pgbench left other sums: {told}"


def test_redis(mesh: ForwardingMesh) -> None:
    server = start_redis(mesh)
    mesh.expose(server, "cache")
    tunnel = mesh.forward("cache")
    value = os.urandom(3 << 20).hex()
    run("redis-cli", "-p", str(tunnel), "-x", "set", "large", stdin=value.encode())
    for port in (server, tunnel):
        assert run("redis-cli", "-p", str(port), "get", "large").strip() == value, "the value is another one"


def test_half_close(mesh: ForwardingMesh) -> None:
    """`sha256sum` answers after the end of its input."""
    server = free_port()
    mesh.server("socat", server, "socat", f"TCP-LISTEN:{server},bind=127.0.0.1,reuseaddr,fork", "EXEC:sha256sum")
    mesh.expose(server, "sum")
    tunnel = mesh.forward("sum")
    data = os.urandom(5 << 20)
    for _ in range(10):
        told = run("socat", "-t", "30", "-", f"TCP:127.0.0.1:{tunnel}", stdin=data)
        assert told.split()[:1] == [hashlib.sha256(data).hexdigest()], f"another sum: {told}"


def test_web(mesh: ForwardingMesh) -> None:
    """haproxy reads the header of the PROXY protocol, and refuses connections without a correct one."""
    server, settings = free_port(), f"{mesh.folder}/haproxy.cfg"
    with open(settings, "w") as file:
        file.write(f"""
defaults
    mode http
    timeout client 10s
frontend web
    bind 127.0.0.1:{server} accept-proxy
    http-request return status 200 content-type text/plain lf-string "%[src] %[src_port] %[dst_port]"
""")
    mesh.server("haproxy", server, "haproxy", "-db", "-f", settings)
    mesh.expose(server, "web", "--proxy-protocol", "v2")
    tunnel = mesh.forward("web")
    told, seen = run("curl", "-sS", "-w", "\n%{local_port}", f"http://127.0.0.1:{tunnel}/").splitlines()
    assert told == f"127.0.0.1 {seen} {tunnel}", f"haproxy heard of another client than {seen}: {told}"
    by_name = mesh.node("forward", "--socks", "0").read()["address"].removeprefix("tcp://")
    told = run("curl", "-sS", "--proxy", f"socks5h://{by_name}", "http://web.mesh/")
    assert told.startswith("127.0.0.1 "), f"by SOCKS came {told}"
