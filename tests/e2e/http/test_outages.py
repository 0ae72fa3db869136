"""Counts the failed requests on kept-alive connections while Express servers fail, restart, or are a bad canary.

`--full` makes ten times as many requests, restarts each server three times, and gives the canary the default steps.
"""

import contextlib
import os
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from e2e.http.web import APP, MIB, Web, ask
from e2e.support.ports import accepts, free_port
from e2e.support.waiting import PATIENCE, wait

FAILED_GETS_MAX = 0.003
# For each connection: its method, and whether its bodies are large.
GETS = [("GET", False)] * 6
SMALL = [*GETS, ("POST", False), ("POST", False)]
LARGE = [("GET", True), ("POST", True)] * 2


@dataclass
class Answer:
    method: str
    id: str
    failure: str = ""
    outcome: str | None = None
    process: str | None = None


@dataclass
class Load:
    port: int
    post_timeout_ms: int
    answers: list[Answer] = field(default_factory=list)
    stopped: threading.Event = field(default_factory=threading.Event)

    def repeat(self, method: str, is_large: bool) -> None:
        body, pieces = bytes(0 if method == "GET" else MIB if is_large else 100), 16 * is_large
        wanted = b"x" * (pieces << 16) + str(len(body)).encode()
        headers = {"qmesh-timeout-ms": str(self.post_timeout_ms)} if body else {}
        with contextlib.closing(HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            while not self.stopped.is_set():
                answer = Answer(method, os.urandom(8).hex())
                try:
                    connection.request(method, f"/work?post={answer.id}&pieces={pieces}", body or None, headers)
                    response = connection.getresponse()
                    answer.outcome, answer.process = response.headers["qmesh-outcome"], response.headers["x-process"]
                    if (read := response.read()) != wanted or response.status != 200 or response.will_close:
                        answer.failure = f"{response.status} {read[:300]!r}"
                except (OSError, HTTPException) as error:
                    answer.failure = repr(error)
                    connection.close()
                self.answers.append(answer)

    def await_servers(self, count: int) -> None:
        """Waits until this many processes have each answered some more requests."""
        start = len(self.answers)
        wait(f"answers of {count} servers", lambda: sum(n >= 20 for n in Counter(it.process for it in self.answers[start:] if it.process).values()) >= count)

    def await_requests(self, count: int) -> None:
        end = len(self.answers) + count
        wait(f"{count} requests", lambda: len(self.answers) >= end)


@pytest.fixture(scope="module", autouse=True)
def table(mesh: Web) -> None:
    """Prepares the servers' record of POST requests, and prints the heading for `report`."""
    Path(mesh.folder, "posts").touch()
    print("\n| Fault | Failed GET | Failed POST | POST that ran twice |\n|---|---|---|---|")


@contextlib.contextmanager
def loaded(mesh: Web, service: str, connections: list[tuple[str, bool]], post_timeout_ms: int = 10_000) -> Iterator[Load]:
    """Makes requests through a new forwarder, which has ejected no instance yet."""
    load = Load(mesh.forward(service, "--name", f"app-{len(mesh.running)}"), post_timeout_ms)
    forwarder = mesh.running[-1]
    with ThreadPoolExecutor(len(connections)) as pool:
        clients = [pool.submit(load.repeat, *connection) for connection in connections]
        try:
            yield load
        finally:
            load.stopped.set()
        for client in clients:
            client.result()
    forwarder.terminate()


def report(mesh: Web, name: str, answers: list[Answer]) -> None:
    runs = Counter(Path(mesh.folder, "posts").read_text().split())
    made, failed = Counter(it.method for it in answers), Counter(it.method for it in answers if it.failure)
    twice, share = sum(runs[it.id] > 1 for it in answers), failed["GET"] / made["GET"]
    print(f"| {name} | {failed['GET']} of {made['GET']:,} ({share:.2%}) | {failed['POST']} of {made['POST']:,} | {twice} |", flush=True)
    assert share <= FAILED_GETS_MAX, f"{name}: {Counter(it.failure for it in answers if it.method == 'GET')}"
    assert not twice, f"{name}: a POST ran twice"
    wrong = [it for it in answers if it.method == "POST" and (it.outcome in ("not_sent", "not_executed") if runs[it.id] else not it.failure)]
    assert not wrong, f"{name}: the servers' record contradicts {wrong}"


def test_canary(mesh: Web, full: bool) -> None:
    """Retries hide the failures from the clients, and must not hide them from the judge."""
    stable, canary = mesh.express(), mesh.express()
    ask(canary, "POST", "/fault?fault=500&every=20")
    mesh.member(stable, "shop", "--service-version", "1.0")
    with loaded(mesh, "shop", GETS) as load:
        load.await_servers(1)
        mesh.run("canary", "start", "shop", "2.0", *([] if full else ["--steps", "25,50"]))
        mesh.member(canary, "shop", "--service-version", "2.0")
        began = time.monotonic()
        code = mesh.start("canary", *mesh.command("canary", "status", "--wait", "--timeout", "90s")).wait()
        seconds = time.monotonic() - began
        load.await_requests(1000)
        state = ask(canary, "GET", "/state").json()
        load.await_requests(500)
    report(mesh, f"A canary answers {state['faults']} of {state['requests']} with 500, and ends after {seconds:.0f} s", load.answers)
    assert code == 8 and state["faults"], f"the canary was not aborted for its failures: {mesh.query('canary', 'status')}"
    assert ask(canary, "GET", "/state").json() == state, "the aborted canary still gets requests"


def test_rolling_restart(mesh: Web, full: bool) -> None:
    options = {port: ("--health", "/", "--", *APP, str(port)) for port in (free_port() for _ in range(3))}
    nodes = {port: mesh.member(port, "rolling", *options[port]) for port in options}
    with loaded(mesh, "rolling", SMALL[4:] + LARGE) as load:
        load.await_servers(3)
        for port in list(nodes) * (3 if full else 1):
            nodes[port].terminate()
            assert nodes[port].wait(PATIENCE) == 0 and not accepts(port), "a node has failed, or its server has outlived it"
            nodes[port] = mesh.member(port, "rolling", *options[port])
            load.await_servers(3)
    report(mesh, "Rolling restart", load.answers)
    failed = [it for it in load.answers if it.failure]
    assert not failed, f"the rolling restart failed {failed}"
    for node in nodes.values():
        node.terminate()


def test_bad_routes(mesh: Web, full: bool) -> None:
    """One route always fails, and one is slow. The mesh knows neither by name."""
    servers = [(mesh.member(mesh.express(), "mixed"), mesh.running[-2])[1] for _ in range(3)]
    with loaded(mesh, "mixed", GETS) as load, ThreadPoolExecutor() as pool:
        load.await_servers(3)

        def fail() -> None:
            while not load.stopped.is_set():
                ask(load.port, "GET", "/broken")

        others = [pool.submit(fail) for _ in range(3)]
        slow = [pool.submit(ask, load.port, "GET", f"/slow?seconds={30 if full else 3}", patience=100) for _ in range(6)]
        load.await_requests(1000)
        servers[0].kill()
        statuses = [request.result().status for request in slow]
        load.stopped.set()
    for other in others:
        other.result()
    report(mesh, "A server is killed beside a broken and a slow route", load.answers)
    assert not any(it.failure for it in load.answers) and statuses == [200] * 6, f"a GET has failed; the slow ones: {statuses}"


def check_fault(mesh: Web, name: str, fault: str, full: bool) -> None:
    port = mesh.express()
    server = mesh.running[-1]
    node = mesh.member(port, "orders", "--health", "/")
    with loaded(mesh, "orders", SMALL, post_timeout_ms=1500) as load:
        load.await_servers(3)
        start = len(load.answers)
        if fault:
            ask(port, "POST", f"/fault?fault={fault}")
            wait(name, lambda: server.poll() if fault == "die" else ask(port, "GET", "/state").json()["faults"])
        else:
            node.kill()
        for _ in range(30 if full else 3):
            load.await_requests(1000)
    report(mesh, name, load.answers[start:])
    node.terminate()
    node.wait(PATIENCE)
    server.kill()


def test_faults(mesh: Web, full: bool) -> None:
    """The health path keeps answering 200, so only the requests themselves show a 500 or a hang."""
    for _ in range(2):
        mesh.member(mesh.express(), "orders", "--health", "/")
    for name, fault in {"A server answers 500": "500", "A server is killed": "die", "A node is killed": ""}.items():
        check_fault(mesh, name, fault, full)
    Path(mesh.folder, "policy.toml").write_text('service.orders.hedge = ["get"]')
    mesh.run("policy", "apply", f"{mesh.folder}/policy.toml")
    check_fault(mesh, "A server hangs, and GET is hedged", "hang", full)
