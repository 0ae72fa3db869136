"""Runs a mesh through two years of renewals and one replacement of its root CA, under calls that must all succeed.

libfaketime moves the wall clock of all processes, and leaves their timers alone. After each step, SIGHUP stands in for
the hourly check of the certificates. Every way to get a certificate has a member:

    cellar   the root CA                attic    an intermediate CA        loft    joined through attic
    shed     certificate files          porch    joined; the gateway       garage  joined; off during the rotation
    ops      a client that joined       probe    a client with files
"""

import contextlib
import glob
import http.client
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from e2e.support.mesh import Node
from e2e.support.paths import QMESH
from e2e.support.ports import free_port
from e2e.support.processes import Process, Processes, attempt, stop
from e2e.support.waiting import wait_for_value

DAY = 86_400
STEP_DAYS = 15
DAYS = 735
GARAGE_STOPS, ROTATION_BEGINS, GARAGE_STARTS, ROTATION_ENDS = 360, 375, 390, 405
PATIENCE = 60


class Hosts(Processes):
    """Hosts in subdirectories of one directory, which share a wall clock."""

    def __init__(self) -> None:
        super().__init__()
        self.day = 0
        self.nodes: dict[str, Process] = {}
        self.ports: dict[str, int] = {}
        libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        assert libraries, "libfaketime is not installed"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("QMESH_")} | {
            "LD_PRELOAD": libraries[0],
            "FAKETIME_TIMESTAMP_FILE": str(self.folder / "clock"),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        self.set_day(0)

    def set_day(self, day: int) -> None:
        self.day = day
        (self.folder / "clock.new").write_text(f"+{day}d\n")
        (self.folder / "clock.new").replace(self.folder / "clock")
        for node in self.nodes.values():
            node.send_signal(signal.SIGHUP)

    def host(self, name: str) -> Path:
        (self.folder / name).mkdir(exist_ok=True)
        return self.folder / name

    def attempt(self, host: str, *words: str) -> subprocess.CompletedProcess[str]:
        return attempt(QMESH, *words, "-o", "json", cwd=self.host(host), env=self.environment, timeout=PATIENCE)

    def run(self, host: str, *words: str) -> Any:
        done = self.attempt(host, *words)
        assert done.returncode == 0, f"day {self.day}: {host}: qmesh {' '.join(words)}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def join(self, name: str, inviter: str, *flags: str) -> None:
        self.run(name, "join", self.run(inviter, "ca", "invite", name, *flags)["token"])

    def address(self, name: str) -> str:
        return f"127.0.0.1:{self.ports[name]}"

    def serve(self, name: str, *words: str) -> None:
        self.ports.setdefault(name, free_port())
        command = [*words, "--listen", self.address(name), "-o", "json"]
        process = self.start(name, QMESH, *command, cwd=self.host(name), stdout=subprocess.PIPE)
        self.nodes[name] = Node(process, self.log(name)).process

    def stop(self, name: str) -> None:
        node = self.nodes.pop(name)
        with contextlib.suppress(subprocess.TimeoutExpired):
            stop(node, seconds=10)
        node.communicate()

    def stop_all(self) -> None:
        for name in list(self.nodes):
            self.stop(name)

    def wait(self, pending: Callable[[], object]) -> None:
        """Waits until `pending` returns nothing."""
        wait_for_value(f"day {self.day}", pending, lambda left: not left, PATIENCE)

    def missing_nodes(self) -> set[str]:
        return set(self.nodes) - {node["name"] for node in self.run("cellar", "nodes") if node["state"] == "ready"}

    def overdue(self) -> list[Any]:
        """The certificates that should have been renewed by now."""
        limit = time.time() + (self.day + 44) * DAY
        issued = self.run("cellar", "ca", "list")["issued"]
        return [entry for entry in issued if entry["name"] in (*self.nodes, "ops", "probe") and entry["expires"] < limit]


class Caller(threading.Thread):
    """Calls the echo service through the gateway, one call after another."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.port, self.calls, self.stopping = port, 0, threading.Event()
        self.failures: list[str] = []

    def run(self) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        while not self.stopping.wait(0.02):
            try:
                connection.request("POST", "/echo.Echo/Say", '{"text":"hello"}', {"content-type": "application/json"})
                response = connection.getresponse()
                if b"hello" not in (body := response.read()) or response.status != 200:
                    self.failures.append(f"{response.status} {body!r}")
            except (OSError, http.client.HTTPException) as error:
                self.failures.append(repr(error))
                connection.close()
            self.calls += 1


@pytest.fixture
def mesh() -> Iterator[Hosts]:
    with Hosts() as hosts:
        yield hosts


def start_intermediate(mesh: Hosts) -> None:
    mesh.join("attic", "cellar")
    mesh.run("cellar", "ca", "delegate", "attic", "--out", "delegated")
    shutil.copytree(mesh.host("cellar") / "delegated", mesh.host("attic") / ".qmesh/authority", dirs_exist_ok=True)
    mesh.serve("attic", "serve", "echo.Echo")


def build(mesh: Hosts, gateway: int) -> None:
    mesh.run("cellar", "ca", "init", "--mesh", "home")
    mesh.serve("cellar", "serve", "clock.Clock", "--name", "cellar")
    for name in ("porch", "garage"):
        mesh.join(name, "cellar")
    start_intermediate(mesh)
    mesh.join("loft", "attic")
    mesh.serve("loft", "serve", "echo.Echo")
    mesh.run("cellar", "ca", "issue", "shed", "--out", str(mesh.host("shed")))
    mesh.serve("shed", "serve", "echo.Echo", "--cert", "shed.pem", "--seed", mesh.address("cellar"))
    mesh.serve("garage", "serve", "clock.Clock")
    mesh.serve("porch", "gateway", str(gateway), "--without-proof", "anonymous", "--gateway-allow", "*")
    mesh.join("ops", "attic", "--client")
    mesh.run("cellar", "ca", "issue", "probe", "--client", "--out", str(mesh.host("probe")))
    mesh.run("cellar", "ca", "issue", "thief", "--client", "--out", str(mesh.host("thief")))
    mesh.wait(mesh.missing_nodes)


def use_clients(mesh: Hosts) -> None:
    mesh.run("ops", "call", "echo.Echo/Say", '{"text":"hello"}', "--node", mesh.address("shed"))
    mesh.run("probe", "health", "--cert", "probe.pem", "--node", mesh.address("loft"))


def rotate(mesh: Hosts) -> None:
    """Takes the step of the rotation that is due today."""
    if mesh.day == GARAGE_STOPS:
        mesh.stop("garage")
        mesh.run("cellar", "ca", "issue", "thief", "--renew", "--out", str(mesh.host("thief")))
        mesh.run("cellar", "ca", "revoke", "thief", "--client")
    elif mesh.day == ROTATION_BEGINS:
        lagging = mesh.run("cellar", "ca", "rotate")["lagging"]
        assert sorted(lagging) == ["client/ops", "client/probe", "node/garage"], f"lagging: {lagging}"
        assert mesh.attempt("cellar", "ca", "rotate", "--finish").returncode == 1, "the rotation finished too early"
        refused = mesh.attempt("thief", "health", "--cert", "thief.pem", "--node", mesh.address("loft"))
        assert "revoked" in refused.stderr, f"the revocation was lost: {refused}"
    elif mesh.day == GARAGE_STARTS:
        mesh.serve("garage", "serve", "clock.Clock")
        mesh.wait(mesh.missing_nodes)
        mesh.wait(lambda: mesh.run("cellar", "ca", "rotate")["lagging"])
    elif mesh.day == ROTATION_ENDS:
        mesh.run("cellar", "ca", "rotate", "--finish")


def live(mesh: Hosts, caller: Caller) -> None:
    for day in range(STEP_DAYS, DAYS + 1, STEP_DAYS):
        calls = caller.calls
        mesh.set_day(day)
        use_clients(mesh)
        mesh.wait(mesh.overdue)
        rotate(mesh)
        mesh.wait(lambda: caller.calls < calls + 3 and "more calls")  # noqa: B023
        assert not caller.failures, f"day {day}: calls failed: {caller.failures[:5]}"


def correct_clock(mesh: Hosts) -> None:
    """A node and a client join while the clock is a day ahead, and start after it was set back."""
    mesh.set_day(1)
    mesh.join("annex", "cellar")
    mesh.join("audit", "cellar", "--client")
    mesh.set_day(0)
    mesh.serve("annex", "serve", "clock.Clock")
    mesh.run("audit", "health", "--node", mesh.address("cellar"))
    mesh.wait(mesh.missing_nodes)
    mesh.stop("annex")
    for name, *flags in (("annex",), ("audit", "--client")):
        mesh.run("cellar", "ca", "revoke", name, *flags)
        shutil.rmtree(mesh.host(name))


def test_a_mesh_is_created_with_a_fast_clock(mesh: Hosts) -> None:
    """A mesh is created while the clock is a year ahead, and starts after the clock was set back."""
    mesh.set_day(365)
    mesh.run("cellar", "ca", "init", "--mesh", "home")
    mesh.serve("cellar", "serve", "clock.Clock", "--name", "cellar")
    mesh.join("annex", "cellar")
    mesh.join("audit", "cellar", "--client")
    start_intermediate(mesh)
    mesh.join("loft", "attic")
    mesh.run("cellar", "ca", "rotate")
    mesh.stop_all()
    mesh.set_day(0)
    for name in ("cellar", "attic", "annex", "loft"):
        mesh.serve(name, "serve", "clock.Clock", "--name", name)
    mesh.run("audit", "health", "--node", mesh.address("cellar"))
    mesh.wait(mesh.missing_nodes)
    # This command's certificate comes from the intermediate CA.
    mesh.wait(lambda: mesh.attempt("attic", "health").returncode)


def test_two_years_with_a_new_root(mesh: Hosts) -> None:
    caller = Caller(free_port())
    build(mesh, caller.port)
    correct_clock(mesh)
    old_root = (mesh.folder / "cellar/.qmesh/authority/authority.pem").read_text()
    caller.start()
    mesh.stack.callback(caller.stopping.set)
    live(mesh, caller)
    caller.stopping.set()
    caller.join()
    assert not caller.failures and not mesh.missing_nodes(), f"the mesh is incomplete, or calls failed: {caller.failures[:5]}"
    roots = {path.read_text() for path in mesh.folder.rglob("authority.pem") if path.parent.name not in ("delegated", "thief")}
    assert len(roots) == 1 and old_root not in min(roots), "a member still trusts the old root"
    print(f"years: {caller.calls} calls in {DAYS} days with a new root CA, and none failed")
