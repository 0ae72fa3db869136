"""Checks that `trace`, `why`, `tap`, `top`, `doctor` and the metrics see single HTTP requests."""

import json
import os
import re
import subprocess
from dataclasses import dataclass
from typing import Any

import pytest

from e2e.http.web import Web, ask
from e2e.support.ports import free_port
from e2e.support.waiting import wait


@dataclass
class Ports:
    server: int
    front: int
    back: int
    metrics: dict[str, int]


@pytest.fixture(scope="module")
def ports(mesh: Web) -> Ports:
    server, metrics = mesh.express(), {"client": free_port(), "server": free_port()}
    mesh.member(server, "front", "--metrics", str(metrics["server"]))
    (mesh.files / "healthy").touch()
    mesh.member(mesh.express(), "back", "--health", "/healthy")
    front = mesh.forward("front", "--name", "app", "--metrics", str(metrics["client"]), "--show-payloads")
    back = mesh.forward("back", "--name", "to-back")
    return Ports(server, front, back, metrics)


@pytest.mark.parametrize("is_traced", [True, False])
def test_trace(mesh: Web, ports: Ports, is_traced: bool) -> None:
    # The client's span, if the client has a trace of its own.
    parent = os.urandom(8).hex() if is_traced else None
    sent = {"traceparent": f"00-{os.urandom(16).hex()}-{parent}-01"} if parent else {}
    seen = ask(ports.front, "GET", f"/chain?port={ports.back}", sent).json()["headers"]
    context = str(seen.get("traceparent", []) + seen["tracestate"])
    trace = re.findall("[0-9a-f]{32}", context)[0]
    assert seen.get("traceparent", []) == list(sent.values()), f"the mesh has decided the second server's sampling: {context}"
    # Each request has a span for its call, its attempt and its server.
    wait("the spans of both requests", lambda: sum(span["kind"] in ("client", "server") for span in mesh.query("trace", trace) or []) == 6)
    spans = {span["span"]: span for span in mesh.query("trace", trace)}
    roots = [(span["name"], span["parent"]) for span in spans.values() if span["parent"] not in spans]
    assert roots == [("front/get", parent)], f"below {parent}, the trace has the roots {roots}"
    assert any(key in context for key, span in spans.items() if span["node"].startswith("back-")), f"{context} has no span of the second server's node"
    why = mesh.query("why", trace)
    assert len(why) == 2 and all(re.search(rf"{service}-\d+", str(why)) for service in ("front", "back")), f"why: {why}"


def watch(mesh: Web, port: int, *words: str) -> Any:
    """Makes requests until a command ends, and returns its last line."""
    with subprocess.Popen(mesh.command(*words), stdout=subprocess.PIPE) as watcher:
        try:
            wait(words[0], lambda: ask(port, "PUT", "/echo/order-4711?token=secret").status == 200 and watcher.poll() is not None)
        finally:
            watcher.kill()
        return json.loads(watcher.communicate()[0].splitlines()[-1])


def check_metrics(port: int, side: str) -> None:
    text = ask(port, "GET", "/metrics").body.decode()
    series = [line for line in text.splitlines() if line.startswith(f"qmesh_http_{side}_requests_total")]
    for method, status in (("DELETE", 404), ("POST", 500)):
        labels = ('qmesh_service="front"', f'http_request_method="{method}"', f'http_response_status_code="{status}"')
        assert [float(line.split()[-1]) for line in series if all(label in line for label in labels)] == [20], f"{labels} in {series}"
    assert "order-4711" not in text and "/echo" not in text, f"the {side}'s metrics have a path"


def test_tap_and_top(mesh: Web, ports: Ports) -> None:
    call = watch(mesh, ports.front, "tap", "front", "--payload", "--count", "1")
    assert call["method"] == "put" and "/echo/order-4711" in str(call) and "secret" not in str(call), f"tap: {call}"
    assert call["detail"] == "PUT /echo/order-4711: 200", f"tap: {call}"
    top = watch(mesh, ports.front, "top")
    assert "'put'" in str(top) and not top["findings"], f"top: {top}"


def test_metrics_and_findings(mesh: Web, ports: Ports) -> None:
    ask(ports.server, "POST", "/fault?fault=500")
    for _ in range(20):
        ask(ports.front, "DELETE", "/order-4711")
        ask(ports.front, "POST", "/work")
    for side, port in ports.metrics.items():
        check_metrics(port, side)

    def reports(*words: str) -> bool:
        return any(all(word in str(finding) for word in words) for finding in mesh.query("doctor")["findings"])

    wait("a finding about status 500", lambda: reports("failing_calls", "front"))
    (mesh.files / "healthy").unlink()
    wait("a finding about the health path", lambda: reports("back", "/healthy answers 404"))
