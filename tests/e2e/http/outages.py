#!/usr/bin/env python3
"""Counts the failed requests on kept-alive connections while Express servers fail, restart, or are a bad canary.

    outages.py QMESH [--full]

`--full` makes ten times as many requests, restarts each server three times, and gives the canary the default steps.
"""

import contextlib
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from web import APP, MIB, PATIENCE, Web, accepts, ask, free_port, run, wait, web

IS_FULL = "--full" in sys.argv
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


@contextlib.contextmanager
def loaded(here: Web, service: str, connections: list[tuple[str, bool]], post_timeout_ms: int = 10_000) -> Iterator[Load]:
    """Makes requests through a new forwarder, which has ejected no instance yet."""
    load = Load(here.forward(service, "--name", f"app-{len(here.running)}"), post_timeout_ms)
    forwarder = here.running[-1]
    with ThreadPoolExecutor(len(connections)) as pool:
        clients = [pool.submit(load.repeat, *connection) for connection in connections]
        try:
            yield load
        finally:
            load.stopped.set()
        for client in clients:
            client.result()
    forwarder.terminate()


def report(here: Web, name: str, answers: list[Answer]) -> None:
    runs = Counter(Path(here.folder, "posts").read_text().split())
    made, failed = Counter(it.method for it in answers), Counter(it.method for it in answers if it.failure)
    twice, share = sum(runs[it.id] > 1 for it in answers), failed["GET"] / made["GET"]
    print(f"| {name} | {failed['GET']} of {made['GET']:,} ({share:.2%}) | {failed['POST']} of {made['POST']:,} | {twice} |", flush=True)
    here.expect(share <= FAILED_GETS_MAX, f"{name}: {Counter(it.failure for it in answers if it.method == 'GET')}")
    here.expect(not twice, f"{name}: a POST ran twice")
    wrong = [it for it in answers if it.method == "POST" and (it.outcome in ("not_sent", "not_executed") if runs[it.id] else not it.failure)]
    here.expect(not wrong, f"{name}: the servers' record contradicts {wrong}")


def check_faults(here: Web) -> None:
    """The health path keeps answering 200, so only the requests themselves show a 500 or a hang."""
    for _ in range(2):
        here.member(here.express(), "orders", "--health", "/")
    for name, fault in {"A server answers 500": "500", "A server is killed": "die", "A node is killed": ""}.items():
        check_fault(here, name, fault)
    Path(here.folder, "policy.toml").write_text('service.orders.hedge = ["get"]')
    run(*here.command("policy", "apply", f"{here.folder}/policy.toml"))
    check_fault(here, "A server hangs, and GET is hedged", "hang")


def check_bad_routes(here: Web) -> None:
    """One route always fails, and one is slow. The mesh knows neither by name."""
    servers = [(here.member(here.express(), "mixed"), here.running[-2])[1] for _ in range(3)]
    with loaded(here, "mixed", GETS) as load, ThreadPoolExecutor() as pool:
        load.await_servers(3)

        def fail() -> None:
            while not load.stopped.is_set():
                ask(load.port, "GET", "/broken")

        others = [pool.submit(fail) for _ in range(3)]
        slow = [pool.submit(ask, load.port, "GET", f"/slow?seconds={30 if IS_FULL else 3}", patience=100) for _ in range(6)]
        load.await_requests(1000)
        servers[0].kill()
        statuses = [request.result().status for request in slow]
        load.stopped.set()
    for other in others:
        other.result()
    report(here, "A server is killed beside a broken and a slow route", load.answers)
    here.expect(not any(it.failure for it in load.answers) and statuses == [200] * 6, f"a GET has failed; the slow ones: {statuses}")


def check_fault(here: Web, name: str, fault: str) -> None:
    port = here.express()
    server = here.running[-1]
    node = here.member(port, "orders", "--health", "/")
    with loaded(here, "orders", SMALL, post_timeout_ms=1500) as load:
        load.await_servers(3)
        start = len(load.answers)
        if fault:
            ask(port, "POST", f"/fault?fault={fault}")
            wait(name, lambda: server.poll() if fault == "die" else ask(port, "GET", "/state").json()["faults"])
        else:
            node.kill()
        for _ in range(30 if IS_FULL else 3):
            load.await_requests(1000)
    report(here, name, load.answers[start:])
    node.terminate()
    node.wait(PATIENCE)
    server.kill()


def check_rolling_restart(here: Web) -> None:
    options = {port: ("--health", "/", "--", *APP, str(port)) for port in (free_port() for _ in range(3))}
    nodes = {port: here.member(port, "rolling", *options[port]) for port in options}
    with loaded(here, "rolling", SMALL[4:] + LARGE) as load:
        load.await_servers(3)
        for port in list(nodes) * (3 if IS_FULL else 1):
            nodes[port].terminate()
            here.expect(nodes[port].wait(PATIENCE) == 0 and not accepts(port), "a node has failed, or its server has outlived it")
            nodes[port] = here.member(port, "rolling", *options[port])
            load.await_servers(3)
    report(here, "Rolling restart", load.answers)
    failed = [it for it in load.answers if it.failure]
    here.expect(not failed, f"the rolling restart failed {failed}")
    for node in nodes.values():
        node.terminate()


def check_canary(here: Web) -> None:
    """Retries hide the failures from the clients, and must not hide them from the judge."""
    stable, canary = here.express(), here.express()
    ask(canary, "POST", "/fault?fault=500&every=20")
    here.member(stable, "shop", "--service-version", "1.0")
    with loaded(here, "shop", GETS) as load:
        load.await_servers(1)
        run(*here.command("canary", "start", "shop", "2.0", *([] if IS_FULL else ["--steps", "25,50"])))
        here.member(canary, "shop", "--service-version", "2.0")
        began = time.monotonic()
        code = here.start("canary", *here.command("canary", "status", "--wait", "--timeout", "90s")).wait()
        seconds = time.monotonic() - began
        load.await_requests(1000)
        state = ask(canary, "GET", "/state").json()
        load.await_requests(500)
    report(here, f"A canary answers {state['faults']} of {state['requests']} with 500, and ends after {seconds:.0f} s", load.answers)
    here.expect(code == 8 and state["faults"], f"the canary was not aborted for its failures: {here.query('canary', 'status')}")
    here.expect(ask(canary, "GET", "/state").json() == state, "the aborted canary still gets requests")


def main() -> None:
    print("| Fault | Failed GET | Failed POST | POST that ran twice |\n|---|---|---|---|")
    with web() as here:
        Path(here.folder, "posts").touch()
        check_canary(here)
        check_rolling_restart(here)
        check_bad_routes(here)
        check_faults(here)


if __name__ == "__main__":
    main()
