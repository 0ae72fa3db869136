#!/usr/bin/env python3
"""Runs real programs through tunnels. `speed.py` measures the overhead.

    programs.py QMESH

QMESH is the binary. PostgreSQL, Redis, socat, haproxy and curl come from Debian, and all stay on the loopback interface. When run as root,
PostgreSQL runs as the user postgres, which its package creates.

Two PostgreSQL servers share one name: sessions are balanced across them, Ctrl-C in psql reaches the server that is running the query, and
pgbench leaves the same sums as without a tunnel.
"""

import contextlib
import glob
import hashlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check as check
from ports import free_port as free_port

PATIENCE = 30


def wait(what: str, ready: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not ready():
        check(time.monotonic() < end, f"{what}: not within {PATIENCE} s")
        time.sleep(0.05)


def accepts(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def run(*command: str, stdin: bytes = b"") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=120)
    check(done.returncode == 0, f"{' '.join(command)}: {done.stderr.decode()}{done.stdout.decode()}")
    return done.stdout.decode()


class Stage:
    """The running programs, and the location of their logs."""

    def __init__(self, qmesh: str, folder: str) -> None:
        self.qmesh = os.path.abspath(qmesh)
        self.folder = folder
        self.running: list[subprocess.Popen[bytes]] = []

    def start(self, name: str, *command: str) -> subprocess.Popen[bytes]:
        with open(f"{self.folder}/{name}.log", "ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, cwd=self.folder)
        self.running.append(process)
        return process

    def node(self, *command: str, mesh: str = "mesh") -> Any:
        """Starts a command that runs a node, and returns the last status that the node prints."""
        end, options = [*command, "--"].index("--"), ["--data-dir", f"{self.folder}/{mesh}", "-o", "json"]
        process = self.start(f"qmesh-{len(self.running)}", self.qmesh, *command[:end], *options, *command[end:])
        assert process.stdout
        lines = 2 if command[0] == "forward" else 1
        said = [process.stdout.readline() for _ in range(lines)]
        check(said[-1], f"qmesh {' '.join(command)} has ended; its log is above")
        return json.loads(said[-1])

    def expose(self, port: int, name: str, *options: str) -> None:
        self.node("expose", f"tcp://127.0.0.1:{port}", "--as", name, *options)

    def forward(self, name: str, *options: str) -> int:
        """Opens a port to a tunnel, and returns its number."""
        address: str = self.node("forward", name, "--port", "0", *options)["address"]
        return int(address.rsplit(":", 1)[1])

    def database(self, name: str) -> int:
        """Starts a PostgreSQL server with the tables of pgbench."""
        as_root = os.geteuid() == 0
        as_postgres = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if as_root else []
        if as_root:
            shutil.chown(self.folder, "postgres")
        # The newest installed version.
        postgres = sorted(glob.glob("/usr/lib/postgresql/*/bin"), key=lambda path: int(path.split("/")[4]))[-1]
        port, data = free_port(), f"{self.folder}/{name}"
        run(*as_postgres, f"{postgres}/initdb", "--pgdata", data, "--username=postgres", "--auth=trust", "--no-sync")
        settings = {"port": port, "listen_addresses": "127.0.0.1", "unix_socket_directories": "", "fsync": "off", "max_connections": 50}
        options = [part for key, value in settings.items() for part in ("-c", f"{key}={value}")]
        self.start(name, *as_postgres, f"{postgres}/postgres", "-D", data, *options)
        wait(name, lambda: accepts(port) and subprocess.run([f"{postgres}/pg_isready", "-q", *at(port)]).returncode == 0)
        run("pgbench", "--initialize", "--quiet", *at(port), "postgres")
        return port

    def redis(self) -> int:
        port = free_port()
        self.start("redis", "redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no")
        wait("redis", lambda: accepts(port))
        return port

    def end(self) -> None:
        for process in reversed(self.running):
            process.send_signal(signal.SIGINT)
        for process in self.running:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(3)
            process.kill()
            process.wait()

    def show_logs(self) -> None:
        for log in sorted(glob.glob(f"{self.folder}/*.log")):
            with open(log, errors="replace") as lines:
                print(f"--- {os.path.basename(log)}", *lines.read().splitlines()[-15:], sep="\n", file=sys.stderr)


AnyStage = TypeVar("AnyStage", bound=Stage)


@contextlib.contextmanager
def stage(kind: type[AnyStage], qmesh: str | None = None) -> Iterator[AnyStage]:
    """A stage for a binary, by default the first argument. Its logs are shown if the test fails."""
    with tempfile.TemporaryDirectory(prefix="qmesh-stage-") as folder:
        here = kind(qmesh or sys.argv[1], folder)
        try:
            yield here
        except BaseException:
            here.show_logs()
            raise
        finally:
            here.end()


def at(port: int) -> list[str]:
    return ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]


def ask(port: int, query: str) -> str:
    return run("psql", *at(port), "--no-psqlrc", "--tuples-only", "--no-align", "--command", query, "postgres").strip()


def pgbench(port: int, seconds: int, *options: str) -> tuple[float, float]:
    """The number of transactions, and their rate. There are 8 clients, unless the options differ."""
    told = run("pgbench", *at(port), "--client=8", "--jobs=1", f"--time={seconds}", "--no-vacuum", *options, "postgres")
    check("number of failed transactions: 0 " in told, f"transactions failed: {told}")
    count, tps = re.search(r"actually processed: (\d+)", told), re.search(r"^tps = ([\d.]+)", told, re.MULTILINE)
    assert count and tps
    return float(count[1]), float(tps[1])


def check_databases(here: Stage) -> None:
    servers = [here.database("postgres-1"), here.database("postgres-2")]
    for server in servers:
        here.expose(server, "db")
    both = here.forward("db", "--protocol", "postgres", "--name", "app")

    def has_both_nearby() -> bool:
        """A session starts on QUIC, whose first round trips can be long enough on a busy host to make a server count as far."""
        nodes = json.loads(run(here.qmesh, "nodes", "--node", "app", "--data-dir", f"{here.folder}/mesh", "-o", "json"))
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
    check(asleep() == [3, 3], f"the sessions are not spread: {asleep()}")
    for number, sleeper in enumerate(sleepers, 1):
        sleeper.send_signal(signal.SIGINT)
        told = sleeper.communicate(timeout=PATIENCE)[1].decode()
        check("canceling statement due to user request" in told, f"Ctrl-C did not reach the server: {told}")
        check(sum(asleep()) == len(sleepers) - number, "another session was cancelled")

    # All clients write, to both servers. The data that pgbench wrote must be consistent on each.
    pgbench(both, 2)
    for server in servers:
        sums = "(select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers)"
        told = ask(server, f"select count(*) > 0, sum(delta) = all (array[{sums}]) from pgbench_history")
        check(told == "t|t", f"pgbench left other sums: {told}")


def check_redis(here: Stage) -> None:
    server = here.redis()
    here.expose(server, "cache")
    tunnel = here.forward("cache")
    value = os.urandom(3 << 20).hex()
    run("redis-cli", "-p", str(tunnel), "-x", "set", "large", stdin=value.encode())
    for port in (server, tunnel):
        check(run("redis-cli", "-p", str(port), "get", "large").strip() == value, "the value is another one")


def check_half_close(here: Stage) -> None:
    """`sha256sum` answers after the end of its input."""
    server = free_port()
    here.start("socat", "socat", f"TCP-LISTEN:{server},bind=127.0.0.1,reuseaddr,fork", "EXEC:sha256sum")
    wait("socat", lambda: accepts(server))
    here.expose(server, "sum")
    tunnel = here.forward("sum")
    data = os.urandom(5 << 20)
    for _ in range(10):
        told = run("socat", "-t", "30", "-", f"TCP:127.0.0.1:{tunnel}", stdin=data)
        check(told.split()[:1] == [hashlib.sha256(data).hexdigest()], f"another sum: {told}")


def check_web(here: Stage) -> None:
    """haproxy reads the header of the PROXY protocol, and refuses connections without a correct one."""
    server, settings = free_port(), f"{here.folder}/haproxy.cfg"
    with open(settings, "w") as file:
        file.write(f"""
defaults
    mode http
    timeout client 10s
frontend web
    bind 127.0.0.1:{server} accept-proxy
    http-request return status 200 content-type text/plain lf-string "%[src] %[src_port] %[dst_port]"
""")
    here.start("haproxy", "haproxy", "-db", "-f", settings)
    wait("haproxy", lambda: accepts(server))
    here.expose(server, "web", "--proxy-protocol", "v2")
    tunnel = here.forward("web")
    told, seen = run("curl", "-sS", "-w", "\n%{local_port}", f"http://127.0.0.1:{tunnel}/").splitlines()
    check(told == f"127.0.0.1 {seen} {tunnel}", f"haproxy heard of another client than {seen}: {told}")
    by_name = here.node("forward", "--socks", "0")["address"].removeprefix("tcp://")
    told = run("curl", "-sS", "--proxy", f"socks5h://{by_name}", "http://web.mesh/")
    check(told.startswith("127.0.0.1 "), f"by SOCKS came {told}")


def main() -> None:
    with stage(Stage) as here:
        check_half_close(here)
        check_web(here)
        check_databases(here)
        check_redis(here)


if __name__ == "__main__":
    main()
