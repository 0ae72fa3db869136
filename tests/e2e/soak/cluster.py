"""Five hosts with their nodes, PostgreSQL on the router between them, and the servers of the shards."""

import itertools
import json
import os
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

from e2e.soak import heap
from e2e.soak.ledger import output, reporting
from e2e.soak.shards import Shards
from e2e.support import links
from e2e.support.hosts import FOLDER, Host, run_line, wait
from e2e.support.paths import ROOT
from e2e.support.processes import run, spawn, stop

DATABASE = f"postgres://mail@db.example/mail?sslmode=verify-full&sslrootcert={FOLDER}/ca.pem"
GATEWAY_PORT, FORWARDED_PORT = 8080, 8081
WEB_HOST = "web.mesh"
POLICY = Path(__file__).with_name("policy.toml")
ROUTES = Path(__file__).with_name("routes.toml")
# How long the mesh remembers ended runs, replies and message ids. Their defaults would outlast the soak.
RETENTION_MINUTES = 3
# The hosts and the command of each kind of node. `released` is the old binary until the upgrade.
NODES = {
    "front": ("ac", f"released gateway {GATEWAY_PORT} --without-proof soak --gateway-allow *"),
    "orders": ("bc", f"env ORDERS=1 RETENTION_MINUTES={RETENTION_MINUTES} durable-node"),
    "post": ("be", f"released mailbox serve --postgres {DATABASE} --owner *=* --trust-gateway node/front-* --deduplication {RETENTION_MINUTES}m"),
    "maps": ("ad", "released map serve"),
    "echo": ("de", "released serve echo.Echo"),
    "web": ("bd", f"released expose http://127.0.0.1:8000 --as web -- {sys.executable} -m e2e.soak.web_server"),
    "forward": ("a", f"released forward web --port {FORWARDED_PORT}"),
    "worker": ("de", f"{sys.executable} -m e2e.soak.python_worker"),
}
# The flags that a kind of node gains with its upgrade.
NEW_FLAGS = {"front": f"--gateway-http web={WEB_HOST}", "web": f"--routes {ROUTES}"}
# These hosts get a Python bank after the upgrade.
BANK_HOSTS = "bd"
PORTS = itertools.count(4000)
# The gateways start first.
SEEDS = "10.0.1.2:4000,10.0.3.2:4001"


class Node:
    """A program with a node. Its `folder` has its certificate files, unless its host has the CA."""

    def __init__(self, name: str, host: Host, command: str, store: str) -> None:
        self.store = store
        self.name, self.host, self.command, self.port = name, host, command, next(PORTS)
        self.folder, self.metrics_addr = FOLDER / host.name / name, f"{host.ip}:{self.port + 1000}"
        self.start()

    def start(self) -> None:
        settings = {"NAME": self.name, "LISTEN": f"{self.host.ip}:{self.port}", "METRICS": self.metrics_addr, "SEED": SEEDS, "STATE_STORE": self.store}
        if self.folder.exists():
            settings["CERT"] = f"{self.name}/{self.name}.pem"
        environment = os.environ | {f"QMESH_{name}": value for name, value in settings.items()}
        self.process = spawn(output() / f"{self.name}.log", *self.host.command(heap.preloaded(self.command)), env=environment)
        wait(f"{self.name} joins", lambda: self.metrics().get("qmesh_directory_nodes"))

    def restart(self) -> None:
        """Also waits until the stores are open. A mailbox node exits if a fault prevents that, and nothing here supervises it."""
        self.start()
        wait(f"{self.name} is ready", self.is_ready)

    def is_ready(self) -> bool:
        try:
            urllib.request.urlopen(f"http://{self.metrics_addr}/readyz", timeout=2).close()
        except OSError:
            return False
        return True

    def stop(self) -> None:
        code = stop(self.process, seconds=60)
        assert code == 0, f"{self.name} stops with the code {code}"

    def report_if_exited(self) -> None:
        with reporting(self.name):
            assert self.process.poll() is None, "the process has exited"

    def metrics(self, timeout: float = 2) -> dict[str, float]:
        """Returns each metric, summed over its labels, or nothing if the node does not answer."""
        try:
            with urllib.request.urlopen(f"http://{self.metrics_addr}/metrics", timeout=timeout) as response:
                lines = response.read().decode().splitlines()
        except OSError:
            return {}
        sums: dict[str, float] = {}
        for line in lines:
            if line.startswith("qmesh_"):
                name = line.partition("{")[0]
                sums[name] = sums.get(name, 0) + float(line.split()[-1])
        return sums


class Cluster:
    """Host `a` has the root CA. Host `e` is 10 ms away."""

    def __init__(self) -> None:
        self.hosts = {name: Host(name, f"10.0.{number}") for number, name in enumerate("abcde", 1)}
        self.nodes: dict[str, Node] = {}
        links.delay(self.hosts["e"], 0.01)
        run_line("sysctl -qw net.ipv4.conf.delay.accept_local=1")  # For the packets of the database.
        postgres = spawn(output() / "postgres.log", "bash", ROOT / "tests/e2e/manual/postgres.sh", "10.0.1.1")
        assert postgres.wait() == 0, "PostgreSQL does not start; see postgres.log"
        self.shards = Shards()
        heap.build()
        (FOLDER / "released").symlink_to(os.environ["RELEASED_BINARY"])
        os.environ.update(PATH=f"{os.environ['PATH']}:{FOLDER}", PGPASSWORD="change me", QMESH_BINARY=str(shutil.which("qmesh")), no_proxy="*")
        self.hosts["a"].run("released ca init --mesh soak")
        for kind, (hosts, command) in NODES.items():
            for host in hosts:
                self.add(f"{kind}-{host}", host, command)
        self.add("clock-blue", "b", "qmesh serve clock.Clock --service-version 0")

    def add(self, name: str, host: str, command: str, store: str = DATABASE) -> None:
        if host != "a" and not (FOLDER / host / name).exists():
            self.hosts["a"].ask(f"ca issue {name} --out {FOLDER / host / name}")
        self.nodes[name] = Node(name, self.hosts[host], command, store)

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a `qmesh` command that may fail."""
        return self.hosts["a"].attempt(f"qmesh {line} -o json")

    def doctor(self) -> Any:
        return json.loads(self.attempt("doctor").stdout)["findings"]


def sql(statement: str) -> list[list[str]]:
    return [row.split("|") for row in run("psql", "-XAt", "-h", f"{FOLDER}/database", "-U", "mail", "-c", statement).splitlines()]
