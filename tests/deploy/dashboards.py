#!/usr/bin/env python3
"""Runs every dashboard query against a Prometheus that scrapes a running mesh.

    dashboards.py QMESH

QMESH is the binary. Requires `prometheus` and `promtool`. A load calls two services. One node denies its calls, and a CLI client makes
calls that fail, so that the failure panels have data too, starting with a service's very first error. Every metric in
docs/reference/metrics.md must appear in a panel.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "telemetry"))
import prometheus
from failures import check
from ports import free_port

ROOT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..")
FOLDER = os.path.join(ROOT, "examples/deploy/grafana/dashboards")
SERVICES = ["clock.Clock", "echo.Echo"]
RULES = '[[allow]]\ncallers = ["client/*", "node/first", "node/second"]\ncalls = ["*"]\n'
# Four nodes with services, two loads, one node with mailboxes, topics and a gateway, one with entities, and one with maps.
NODES = 9
# The rate interval that Grafana would use, in seconds.
WINDOW = 10
# The CLI's exit codes when no service responded: no node, not sent, not executed, unknown.
UNANSWERED = [3, 5, 6, 7]


def boards() -> Iterator[tuple[str, dict[str, Any]]]:
    for name in sorted(os.listdir(FOLDER)):
        with open(os.path.join(FOLDER, name)) as file:
            yield name, json.load(file)


def look(name: str, board: dict[str, Any]) -> None:
    """Checks for mistakes that Grafana accepts silently: duplicate panel ids, overlapping panels, and unknown data sources."""
    ids = [panel["id"] for panel in board["panels"]]
    check(len(ids) == len(set(ids)), f"{name}: panels with the same id")
    taken: dict[tuple[int, int], str] = {}
    for panel in board["panels"]:
        at = panel["gridPos"]
        check(at["x"] + at["w"] <= 24, f"{name}: {panel['title']} is wider than the page")
        for x in range(at["x"], at["x"] + at["w"]):
            for y in range(at["y"], at["y"] + at["h"]):
                other = taken.setdefault((x, y), panel["title"])
                check(other == panel["title"], f"{name}: {panel['title']} lies on {other}")
        if panel["type"] != "row":
            check(panel["description"], f"{name}: {panel['title']} does not say what it shows")
            refs = [target["refId"] for target in panel["targets"]]
            check(refs and len(refs) == len(set(refs)), f"{name}: {panel['title']} asks nothing, or twice under one name")
            sources = {panel["datasource"]["uid"], *(target["datasource"]["uid"] for target in panel["targets"])}
            check(sources == {"prometheus"}, f"{name}: {panel['title']} asks {sources}")


def queries(board: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields all queries of a dashboard with their locations, as Grafana would send them."""
    for variable in board["templating"]["list"]:
        ((metric, label),) = re.findall(r"^label_values\((\w+), (\w+)\)$", variable["query"]["query"])
        yield f"${variable['name']}", f"group by ({label}) ({metric})"
    for panel in board["panels"]:
        for target in panel.get("targets", []):
            text = target["expr"].replace("$__rate_interval_ms", f"{WINDOW}000")
            text = text.replace("$__rate_interval", f"{WINDOW}s").replace("$node", ".*")
            for service in SERVICES if "$service" in text else [None]:
                filled = text.replace("$service", service) if service else text
                check("$" not in filled, f"{panel['title']}: a variable is not known: {filled}")
                yield panel["title"], filled


def documented() -> list[str]:
    """Returns the documented metrics in Prometheus spelling, without unit or type suffixes."""
    with open(os.path.join(ROOT, "docs/reference/metrics.md")) as file:
        names = re.findall(r"^\| `((?:rpc|qmesh)\.[\w.]+)` \| (?:counter|gauge|histogram)", file.read(), re.MULTILINE)
    check(len(names) > 20, f"docs/reference/metrics.md has {len(names)} metrics")
    return [name.replace(".", "_") for name in names]


def answered(base: str) -> tuple[int, list[str]]:
    """Runs every query. Returns the number of queries, and those that returned no data."""
    asked = 0
    silent: list[str] = []
    for name, board in boards():
        for title, text in queries(board):
            asked += 1
            if not prometheus.query(base, text):
                silent.append(f"{name}: {title}: {text}")
    return asked, silent


# A service error and an unknown method, each with the CLI's expected exit code.
ERROR, NONSENSE = ("echo.Echo/Fail", 4), ("clock.Clock/Nonsense", 2)


def fail(qmesh: str, data: str, asked: list[tuple[str, int]]) -> list[str]:
    """Makes calls that should fail, to populate the panels. Returns those that did not fail as expected."""
    missed = []
    for method, code in asked:
        command = [qmesh, "call", method, '{"reason":"asked"}', "--node", "first", "--data-dir", data]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=60)
        if ended.returncode != code:
            missed.append(f"{method}: exit code {ended.returncode}: {ended.stderr}")
            check(ended.returncode in UNANSWERED, missed[-1])
    return missed


def first_error(qmesh: str, data: str, base: str) -> None:
    """The very first error of a service shows as a peak in the error panel."""
    known = f"count(qmesh_calls_started_total offset {WINDOW}s)"
    prometheus.wait(f"mesh of {WINDOW} s ago", lambda: prometheus.number(base, known), lambda nodes: nodes == NODES)
    (panel,) = [text for _, board in boards() for title, text in queries(board) if title == "Service errors, by method"]
    check(not prometheus.query(base, panel), "there are errors before the first")
    while fail(qmesh, data, [ERROR]):
        time.sleep(0.1)
    prometheus.wait("first error in its panel", lambda: prometheus.number(base, panel), lambda rate: rate == 1 / WINDOW)


def start(qmesh: str, data: str, ports: list[int]) -> Iterator[subprocess.Popen[bytes]]:
    rules = os.path.join(data, "rules.toml")
    with open(rules, "w") as file:
        file.write(RULES)
    # A rejected call is retried elsewhere, so a caller sees failures only if all instances reject it.
    wider = os.path.join(data, "wider.toml")
    with open(wider, "w") as file:
        file.write(RULES.replace('"client/*"', '"client/*", "node/load"'))
    yield prometheus.serve(qmesh, data, "echo.Echo", "first", ports[0], "--authorize", wider)
    yield prometheus.serve(qmesh, data, "clock.Clock", "second", ports[1], "--authorize", wider)
    for number, service in enumerate(SERVICES):
        name = f"guarded-{number}"
        yield prometheus.serve(qmesh, data, service, name, ports[2 + number], "--authorize", rules)
    patient = ["--preset", "lan"]
    for name, port in (("load", ports[4]), ("stranger", ports[5])):
        command = [qmesh, "load", *SERVICES, "--name", name, "--rate", "50", "--data-dir", data, "--metrics", str(port)]
        yield subprocess.Popen([*command, *patient], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    gateway = ["--gateway", str(free_port()), "--gateway-allow", "echo.Echo/*"]
    command = [qmesh, "mailbox", "serve", "--name", "post", "--data-dir", data, "--metrics", str(ports[6]), *gateway]
    yield subprocess.Popen([*command, *patient], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    command = [os.path.join(os.path.dirname(qmesh), "durable-node"), "--name", "bank", "--data-dir", data, "--metrics", str(ports[7])]
    yield subprocess.Popen([*command, *patient], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    command = [qmesh, "map", "serve", "--name", "maps", "--data-dir", data, "--metrics", str(ports[8])]
    yield subprocess.Popen([*command, *patient], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    yield prometheus.scrape(data, [f"127.0.0.1:{port}" for port in ports[:NODES]], ports[NODES])


def main() -> None:
    qmesh = os.path.abspath(sys.argv[1])
    shown = ""
    for name, board in boards():
        look(name, board)
        shown += " ".join(text for _, text in queries(board))
    unseen = [metric for metric in documented() if not re.search(rf"\b{metric}(_total|_seconds|_microseconds|_bytes|_ratio|_bucket|_count)*\b", shown)]
    check(not unseen, f"no panel shows {unseen}")
    with tempfile.TemporaryDirectory() as data:
        ports = [free_port() for _ in range(NODES + 1)]
        processes: list[subprocess.Popen[bytes]] = []
        try:
            processes.extend(start(qmesh, data, ports))
            base = f"http://127.0.0.1:{ports[NODES]}"
            prometheus.wait("scrape", lambda: len(prometheus.query(base, "up == 1")) == NODES)
            first_error(qmesh, data, base)
            flag = [qmesh, "map", "set", "flags", "checkout", "true", "--node", "maps", "--data-dir", data]
            subprocess.run(flag, stdout=subprocess.DEVNULL, check=True, timeout=60)
            end = time.monotonic() + 60
            while True:
                missed = fail(qmesh, data, [ERROR, NONSENSE])
                time.sleep(1)
                asked, silent = answered(base)
                if not silent and not missed:
                    break
                check(time.monotonic() < end, "no answer to\n" + "\n".join(silent + missed))
        finally:
            for process in reversed(processes):
                process.terminate()
                process.wait(30)
    print(f"dashboards: {asked} queries are answered, from the first error on")


if __name__ == "__main__":
    main()
