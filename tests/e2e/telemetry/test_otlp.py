"""Checks one trace across three processes, and their metrics, as a third-party OTLP receiver sees them.

Requires the packages `grpcio` and `opentelemetry-proto`. A CLI client calls a service on the node `far` through the
node `asked`; all three export to this test over OTLP. The test checks the parents, kinds, names, attributes and times of what arrives.
It then runs a demo with five processes, and kills one of them.
"""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

from e2e.support.mesh import Mesh
from e2e.support.paths import QMESH
from e2e.support.processes import Word, attempt, stop
from e2e.telemetry.otlp import Exported, Receiver, attributes, receiving

SCHEMA = "https://opentelemetry.io/schemas/1.44.0"
# The attributes that only attempts have, which explain the routing decision.
DECISION = ["qmesh.candidates", "qmesh.path", "qmesh.round_trip_us", "qmesh.retries.left", "network.transport"]
# An attempt has these if its node has dialled the session.
ADDRESSES = ["server.address", "network.peer.address"]


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with receiving() as receiver:
        yield receiver


def call(mesh: Mesh, variables: dict[str, str]) -> subprocess.CompletedProcess[str]:
    command: list[Word] = [mesh.qmesh, "call", "echo.Echo/Say", '{"text":"hi"}', "--node", "asked", "--data-dir", mesh.data_dir]
    return attempt(*command, env=mesh.environment | variables, timeout=60)


def settle(mesh: Mesh) -> None:
    """Waits until the session between `asked` and `far` is a second old. Any session that it replaced is closed by then, and adds no
    attempt."""
    connected, waits_until = 0, time.monotonic() + 30
    # Count polls rather than time, since time also passes while the machine is paused.
    while connected < 10:
        assert time.monotonic() < waits_until, "asked has no session with far"
        time.sleep(0.1)
        told = mesh.attempt("nodes", "--node", "asked")
        nodes = json.loads(told.stdout) if told.returncode == 0 else []
        connected = connected + 1 if any(node["name"] == "far" and node["connected"] for node in nodes) else 0


def one_trace(spans: list[Exported], began: int, ended: int) -> None:
    """Checks the trace of a call that `asked` makes on behalf of a CLI client."""
    assert len({span.trace_id for _, _, span in spans}) == 1, f"{len(spans)} spans are of several traces"
    programs = {about["service.name"] for about, _, _ in spans}
    assert programs == {"qmesh", "clock.Clock", "echo.Echo"}, f"the programs are {programs}"
    children: dict[bytes, list[Span]] = {}
    instances: dict[str | None, set[str]] = {}
    for about, scope, span in spans:
        assert about["service.version"] and about["host.name"] and about["process.pid"], f"{about}"
        instances.setdefault(attributes(span).get("qmesh.node"), set()).add(about["service.instance.id"])
        assert scope.scope.name == "qmesh" and scope.schema_url == SCHEMA, f"{scope.scope} {scope.schema_url}"
        assert began <= span.start_time_unix_nano <= span.end_time_unix_nano <= ended, f"times of {span}"
        children.setdefault(span.parent_span_id, []).append(span)
    # The `queue` and `handler` spans name no node.
    far = instances.pop(None) & instances["far"]
    assert len(far) == 1 and instances["far"] != instances["asked"], f"instances: {instances}"
    (root,) = children.pop(b"")
    guest = {"qmesh.guest": "client/cli"}
    expected: list[tuple[int, str, str | None, dict[str, Any]]] = [
        (Span.SPAN_KIND_CLIENT, "echo.Echo/say", None, {}),
        (Span.SPAN_KIND_CLIENT, "echo.Echo/say", "asked", guest),
        (Span.SPAN_KIND_CLIENT, "echo.Echo/say", "asked", {"qmesh.attempt": 1, "qmesh.peer": "far"}),
        (Span.SPAN_KIND_SERVER, "echo.Echo/say", "far", {"qmesh.peer": "asked", **guest}),
    ]
    span = root
    for depth, (kind, name, node, more) in enumerate(expected):
        said = attributes(span)
        decision = {key: said.pop(key) for key in DECISION + ADDRESSES if key in said}
        assert bool(decision) == ("qmesh.attempt" in more), f"span {depth} says why: {decision}"
        if decision:
            (candidate,) = decision["qmesh.candidates"].values
            assert candidate.string_value.split()[::2] == ["far", "connected"], f"candidates {candidate}"
            assert decision["qmesh.path"] == "unix" and "qmesh.round_trip_us" in decision, f"the path: {decision}"
            assert decision["network.transport"] == "unix", f"the transport: {decision}"
            assert decision["qmesh.retries.left"] == 8, f"repeats: {decision}"
        wanted = {"rpc.system.name": "qmesh", "rpc.method": name, "rpc.response.status_code": "ok", "rpc.status_code": "ok", **more}
        if node:
            wanted["qmesh.node"] = node
        assert (span.kind, span.name) == (kind, name), f"span {depth} is {span}"
        assert said == wanted, f"span {depth} says {said}, not {wanted}"
        assert span.status.code == Status.STATUS_CODE_UNSET, f"status of {span}"
        below = children.pop(span.span_id)
        if depth + 1 < len(expected):
            assert len(below) == 1, f"{len(below)} spans below {name}, {depth}"
            # All processes here share one clock.
            assert span.start_time_unix_nano <= below[0].start_time_unix_nano, f"{below[0]} is before {span}"
            assert below[0].end_time_unix_nano <= span.end_time_unix_nano, f"{below[0]} is after {span}"
            span = below[0]
    queue, handler = sorted(below, key=lambda span: span.start_time_unix_nano)
    assert (queue.name, handler.name) == ("queue", "handler"), f"{queue.name} {handler.name}"
    assert queue.kind == handler.kind == Span.SPAN_KIND_INTERNAL, "kinds of queue and handler"
    assert queue.end_time_unix_nano == handler.start_time_unix_nano, "the handler begins when the queue ends"
    assert not children, f"spans without a parent: {children}"


def test_one_trace_runs_through_three_processes(mesh: Mesh, receiver: Receiver) -> None:
    traces, metrics = receiver.traces, receiver.metrics
    exports = {"OTEL_EXPORTER_OTLP_ENDPOINT": receiver.endpoint, "OTEL_METRIC_EXPORT_INTERVAL": "500"}
    asked = mesh.node("serve", "clock.Clock", "--name", "asked", variables=exports)
    far = mesh.node("serve", "echo.Echo", "--name", "far", variables=exports)
    settle(mesh)
    began = time.time_ns()
    called = call(mesh, exports)
    ended = time.time_ns()
    assert called.returncode == 0 and json.loads(called.stdout) == "hi", f"the call: {called}"
    # Not sampled, and with variables that are meant for other programs.
    never = {**exports, "OTEL_TRACES_SAMPLER": "parentbased_always_off"}
    never |= {"OTEL_TRACES_EXPORTER": "console,otlp", "OTEL_PROPAGATORS": "b3"}
    called = call(mesh, never)
    assert called.returncode == 0, f"the unrecorded call: {called}"
    told = [called.stderr.count(name) for name in ["OTEL_TRACES_EXPORTER", "OTEL_PROPAGATORS"]]
    assert told == [1, 1], f"variables for others: {called}"
    # The nodes retain this trace locally and do not export it.
    kept = mesh.ask("trace", "--all", "--node", "asked")
    assert len({call["trace"] for call in kept}) == 2, f"kept are {kept}"
    # The metrics of idle nodes arrive with the next export, half a second after the previous one.
    waits_until = time.monotonic() + 30
    while "qmesh.sessions" not in metrics.metrics and time.monotonic() < waits_until:
        time.sleep(0.05)
    assert stop(asked.process) == 0
    assert stop(far.process) == 0
    spans = traces.take()
    assert len(spans) == 6, f"{len(spans)} spans, not 6: {[span.name for _, _, span in spans]}"
    one_trace(spans, began, ended)
    for name in ["rpc.client.call.duration", "rpc.server.call.duration", "qmesh.sessions", "qmesh.calls.ended"]:
        assert name in metrics.metrics, f"no {name} in {sorted(metrics.metrics)}"
    points = metrics.metrics["rpc.server.call.duration"][-1].histogram.data_points
    calls = {attributes(point)["rpc.method"]: point.count for point in points}
    assert calls == {"echo.Echo/say": 2}, f"the service measured {calls}"


def test_the_traces_of_the_demo_are_whole(receiver: Receiver) -> None:
    traces, logs = receiver.traces, receiver.logs
    command = [str(QMESH), "demo", "--pace", "60", "-o", "json"]
    environment = {**os.environ, "OTEL_EXPORTER_OTLP_ENDPOINT": receiver.endpoint}
    shown = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    assert shown.returncode == 0, f"the demo: {shown}"
    report = json.loads(shown.stdout.splitlines()[-1])
    spans = [(attributes(span).get("qmesh.node"), span) for _, _, span in traces.take()]
    nodes = {node for node, span in spans if span.kind == Span.SPAN_KIND_SERVER}
    living = {"words-1", "words-2", "words-3", "words-4"} - {report["killed"]}
    assert living <= nodes, f"spans of {nodes}, not of all that lived on: {living}"
    assert any((span.trace_id, span.span_id) in logs.places for _, span in spans), "no log record names an exported span"
    ids = {span.span_id for _, span in spans}
    roots = [span for _, span in spans if not span.parent_span_id]
    calls = report["calls"] + report["resent"] + report["empty_calls"]
    assert len(roots) == calls, f"{len(roots)} traces of {calls} calls"
    whole = [span for node, span in spans if node and node != report["killed"] and span.parent_span_id]
    lost = [span for span in whole if span.parent_span_id not in ids]
    assert whole and not lost, f"{len(lost)} spans whose parents did not come, of {len(whole)}"
