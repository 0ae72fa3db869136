"""One of two instances rejects calls, is paused or is distant, and every kind of caller switches to the other."""

import json
import signal
import time
from collections import Counter
from collections.abc import Callable
from http.client import HTTPConnection

import pytest

from e2e.networks.downloads import FORWARDED, SERVER, found, serve, server_name, socket_on
from e2e.support.hosts import FOLDER, Host, wait
from e2e.support.links import delay
from e2e.support.processes import Process, attempt

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("router")]

FAULTS = ("refusing", "paused", "far")
CALLS = 60
# A few calls hit a fault before the caller detects it.
ASTRAY_MAX = 6
CLOCK = "serve clock.Clock"


class Scene:
    """A caller, a good instance and a bad instance. `begin` injects the fault into the bad instance."""

    def __init__(self, fault: str, instance: str) -> None:
        self.fault = fault
        self.good, self.bad, self.caller = Host("good", "10.0.1"), Host("bad", "10.0.2"), Host("caller", "10.0.3")
        found(self.good, self.bad, self.caller)
        if fault == "far":
            delay(self.bad, 0.15)
        self.allow("*")
        for host in (self.good, self.bad):
            serve(host)
        self.nodes = [
            self.good.start(f"{instance} --name good --listen {self.good.ip}:4433"),
            self.bad.start(f"{instance} --listen {self.bad.ip}:4433 --authorize rules.toml"),
        ]

    def allow(self, callers: str) -> None:
        (FOLDER / "bad/rules.toml").write_text(f'[[allow]]\ncallers = ["{callers}"]\ncalls = ["*"]\n')

    def start_caller(self, line: str) -> Process:
        self.nodes.append(self.caller.start(f"{line} --listen {self.caller.ip}:4433"))
        wait("the caller has both sessions", lambda: sum(bool(node.get("path")) for node in self.caller.nodes().values()) == 2)
        return self.nodes[-1]

    def begin(self) -> None:
        if self.fault == "refusing":
            self.allow("node/good")
            self.nodes[1].send_signal(signal.SIGHUP)
            wait("the rules apply", lambda: "rules" in self.bad.log())
        elif self.fault == "paused":
            self.nodes[1].send_signal(signal.SIGSTOP)

    def count(self, way: str, call: Callable[[], str]) -> None:
        """Makes calls before and after the fault starts. A call returns the instance that responded, or nothing."""
        wait("a call is answered", call)
        assert all(call() for _ in range(10)), "calls fail before the fault"
        if self.fault != "far":
            wait("the bad instance gets calls before its fault", lambda: call() == "bad")
        self.begin()
        answers: Counter[str] = Counter()
        slowest = 0.0
        for _ in range(CALLS):
            began = time.monotonic()
            answers[call() or "failed"] += 1
            slowest = max(slowest, time.monotonic() - began)
        print(f"{self.fault}, {way}: {dict(answers)}, the slowest in {slowest:.2f} s")
        assert answers["good"] >= CALLS - ASTRAY_MAX, "too many calls went to the bad instance"
        assert self.fault == "refusing" or not answers["failed"], "calls have failed"


def faults(in_ci: str) -> pytest.MarkDecorator:
    """Runs a test with each fault. All but one are left to `tests/long links`."""
    cases = [pytest.param(fault, marks=[] if fault == in_ci else pytest.mark.long) for fault in FAULTS]
    return pytest.mark.parametrize("fault", cases)


@faults(in_ci="paused")
def test_gateway(fault: str) -> None:
    scene = Scene(fault, CLOCK)
    scene.start_caller("gateway 8080 --gateway-allow * --without-proof anonymous")

    def call() -> str:
        http = HTTPConnection("127.0.0.1", 8080)
        with socket_on(scene.caller) as http.sock:
            http.sock.connect(("127.0.0.1", 8080))
            # The deadline expires before gossip or the session detects a pause.
            http.request("POST", "/clock.Clock/Now", headers={"qmesh-timeout-ms": "2000"})
            answer = http.getresponse()
            return str(json.load(answer)["node"]) if answer.status == 200 else ""

    scene.count("gateway", call)


@faults(in_ci="paused")
def test_tunnel(fault: str) -> None:
    scene = Scene(fault, f"expose tcp://127.0.0.1:{SERVER} --as db")
    scene.start_caller(f"forward db --port {FORWARDED[1]}")
    scene.count("tunnel", lambda: server_name(scene.caller))


@faults(in_ci="far")
def test_command(fault: str) -> None:
    scene = Scene(fault, CLOCK)
    scene.start_caller("serve echo.Echo")

    def call() -> str:
        line = scene.caller.command("qmesh call clock.Clock/Now --timeout 2s -o json")
        done = attempt(*line, timeout=60)
        return str(json.loads(done.stdout)["node"]) if done.returncode == 0 else ""

    scene.count("qmesh call", call)


@faults(in_ci="refusing")
def test_load(fault: str) -> None:
    scene = Scene(fault, CLOCK)
    # With this preset, a call's deadline expires before a silent session times out.
    caller = scene.start_caller("load clock.Clock --rate 100 --preset wan")
    time.sleep(1)
    scene.begin()
    time.sleep(5)
    caller.terminate()
    outcomes = json.loads(caller.communicate(timeout=60)[0].splitlines()[-1])
    print(f"{fault}, qmesh load: {outcomes}")
    assert outcomes["answered"] > CALLS and outcomes["failed"] <= (ASTRAY_MAX if fault == "refusing" else 0), "calls have failed"
