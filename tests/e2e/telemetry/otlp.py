#!/usr/bin/env python3
"""Checks one trace across three processes, and their metrics, as a third-party OTLP receiver sees them.

    otlp.py QMESH

QMESH is the binary. Requires the packages `grpcio` and `opentelemetry-proto`. A CLI client calls a service on the node `far` through the
node `asked`; all three export to this program over OTLP. The test checks the parents, kinds, names, attributes and times of what arrives.
It then runs a demo with five processes, and kills one of them.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from concurrent import futures
from typing import Any

import grpc
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2_grpc
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest, ExportLogsServiceResponse
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2_grpc
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest, ExportMetricsServiceResponse
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest, ExportTraceServiceResponse
from opentelemetry.proto.metrics.v1.metrics_pb2 import Metric
from opentelemetry.proto.trace.v1.trace_pb2 import ScopeSpans, Span, Status

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check

SCHEMA = "https://opentelemetry.io/schemas/1.44.0"
# The attributes that only attempts have, which explain the routing decision.
DECISION = ["qmesh.candidates", "qmesh.path", "qmesh.round_trip_us", "qmesh.retries.left", "network.transport"]
# An attempt has these if its node has dialled the session.
ADDRESSES = ["server.address", "network.peer.address"]


# A span with the attributes of its resource, and its scope.
Exported = tuple[dict[str, Any], ScopeSpans, Span]


class Traces(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.spans: list[Exported] = []

    # gRPC calls the method by this name.
    def Export(  # noqa: N802
        self, request: ExportTraceServiceRequest, context: grpc.ServicerContext
    ) -> ExportTraceServiceResponse:
        with self.lock:
            for resource in request.resource_spans:
                about = attributes(resource.resource)
                for scope in resource.scope_spans:
                    self.spans += [(about, scope, span) for span in scope.spans]
        return ExportTraceServiceResponse()

    def take(self) -> list[Exported]:
        with self.lock:
            spans, self.spans = self.spans, []
            return spans


class Metrics(metrics_service_pb2_grpc.MetricsServiceServicer):
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.metrics: dict[str, list[Metric]] = {}

    # gRPC calls the method by this name.
    def Export(  # noqa: N802
        self, request: ExportMetricsServiceRequest, context: grpc.ServicerContext
    ) -> ExportMetricsServiceResponse:
        with self.lock:
            for resource in request.resource_metrics:
                for scope in resource.scope_metrics:
                    for metric in scope.metrics:
                        self.metrics.setdefault(metric.name, []).append(metric)
        return ExportMetricsServiceResponse()


class Logs(logs_service_pb2_grpc.LogsServiceServicer):
    def __init__(self) -> None:
        # The trace and span of each record.
        self.places: set[tuple[bytes, bytes]] = set()

    # gRPC calls the method by this name.
    def Export(self, request: ExportLogsServiceRequest, context: grpc.ServicerContext) -> ExportLogsServiceResponse:  # noqa: N802
        for resource in request.resource_logs:
            for scope in resource.scope_logs:
                self.places.update([(record.trace_id, record.span_id) for record in scope.log_records])
        return ExportLogsServiceResponse()


def attributes(holder: Any) -> dict[str, Any]:
    def plain(value: Any) -> Any:
        return getattr(value, value.WhichOneof("value"))

    return {attribute.key: plain(attribute.value) for attribute in holder.attributes}


def run(qmesh: str, data: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [qmesh, *arguments, "--data-dir", data]
    return subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True, timeout=60)


def serve(qmesh: str, data: str, service: str, name: str, **variables: str) -> subprocess.Popen[str]:
    command = [qmesh, "serve", service, "--name", name, "--data-dir", data, "-o", "json"]
    process = subprocess.Popen(
        command, env={**os.environ, **variables}, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    check(process.stdout and process.stdout.readline(), f"{name} does not start")
    return process


def end(process: subprocess.Popen[str], name: str) -> None:
    process.terminate()
    code = process.wait(30)
    check(code == 0, f"{name} ended with exit code {code}: {process.stderr and process.stderr.read()}")


def settle(qmesh: str, data: str) -> None:
    """Waits until the session between `asked` and `far` is a second old. Any session that it replaced is closed by then, and adds no
    attempt."""
    connected, waits_until = 0, time.monotonic() + 30
    # Count polls rather than time, since time also passes while the machine is paused.
    while connected < 10:
        check(time.monotonic() < waits_until, "asked has no session with far")
        time.sleep(0.1)
        told = run(qmesh, data, "nodes", "-o", "json", "--node", "asked")
        nodes = json.loads(told.stdout) if told.returncode == 0 else []
        connected = connected + 1 if any(node["name"] == "far" and node["connected"] for node in nodes) else 0


def one_trace(spans: list[Exported], began: int, ended: int) -> None:
    """Checks the trace of a call that `asked` makes on behalf of a CLI client."""
    check(len({span.trace_id for _, _, span in spans}) == 1, f"{len(spans)} spans are of several traces")
    programs = {about["service.name"] for about, _, _ in spans}
    check(programs == {"qmesh", "clock.Clock", "echo.Echo"}, f"the programs are {programs}")
    children: dict[bytes, list[Span]] = {}
    instances: dict[str | None, set[str]] = {}
    for about, scope, span in spans:
        check(about["service.version"] and about["host.name"] and about["process.pid"], f"{about}")
        instances.setdefault(attributes(span).get("qmesh.node"), set()).add(about["service.instance.id"])
        check(scope.scope.name == "qmesh" and scope.schema_url == SCHEMA, f"{scope.scope} {scope.schema_url}")
        check(began <= span.start_time_unix_nano <= span.end_time_unix_nano <= ended, f"times of {span}")
        children.setdefault(span.parent_span_id, []).append(span)
    # The `queue` and `handler` spans name no node.
    far = instances.pop(None) & instances["far"]
    check(len(far) == 1 and instances["far"] != instances["asked"], f"instances: {instances}")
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
        check(bool(decision) == ("qmesh.attempt" in more), f"span {depth} says why: {decision}")
        if decision:
            (candidate,) = decision["qmesh.candidates"].values
            check(candidate.string_value.split()[::2] == ["far", "connected"], f"candidates {candidate}")
            check(decision["qmesh.path"] == "unix" and "qmesh.round_trip_us" in decision, f"the path: {decision}")
            check(decision["network.transport"] == "unix", f"the transport: {decision}")
            check(decision["qmesh.retries.left"] == 8, f"repeats: {decision}")
        wanted = {"rpc.system.name": "qmesh", "rpc.method": name, "rpc.response.status_code": "ok", "rpc.status_code": "ok", **more}
        if node:
            wanted["qmesh.node"] = node
        check((span.kind, span.name) == (kind, name), f"span {depth} is {span}")
        check(said == wanted, f"span {depth} says {said}, not {wanted}")
        check(span.status.code == Status.STATUS_CODE_UNSET, f"status of {span}")
        below = children.pop(span.span_id)
        if depth + 1 < len(expected):
            check(len(below) == 1, f"{len(below)} spans below {name}, {depth}")
            # All processes here share one clock.
            check(span.start_time_unix_nano <= below[0].start_time_unix_nano, f"{below[0]} is before {span}")
            check(below[0].end_time_unix_nano <= span.end_time_unix_nano, f"{below[0]} is after {span}")
            span = below[0]
    queue, handler = sorted(below, key=lambda span: span.start_time_unix_nano)
    check((queue.name, handler.name) == ("queue", "handler"), f"{queue.name} {handler.name}")
    check(queue.kind == handler.kind == Span.SPAN_KIND_INTERNAL, "kinds of queue and handler")
    check(queue.end_time_unix_nano == handler.start_time_unix_nano, "the handler begins when the queue ends")
    check(not children, f"spans without a parent: {children}")


def three_processes(qmesh: str, traces: Traces, metrics: Metrics, endpoint: str) -> None:
    with tempfile.TemporaryDirectory() as data:
        exports = {"OTEL_EXPORTER_OTLP_ENDPOINT": endpoint, "OTEL_METRIC_EXPORT_INTERVAL": "500"}
        asked = serve(qmesh, data, "clock.Clock", "asked", **exports)
        far = serve(qmesh, data, "echo.Echo", "far", **exports)
        settle(qmesh, data)
        began = time.time_ns()
        called = run(qmesh, data, "call", "echo.Echo/Say", '{"text":"hi"}', "--node", "asked", **exports)
        ended = time.time_ns()
        check(called.returncode == 0 and json.loads(called.stdout) == "hi", f"the call: {called}")
        # Not sampled, and with variables that are meant for other programs.
        never = {**exports, "OTEL_TRACES_SAMPLER": "parentbased_always_off"}
        never |= {"OTEL_TRACES_EXPORTER": "console,otlp", "OTEL_PROPAGATORS": "b3"}
        called = run(qmesh, data, "call", "echo.Echo/Say", '{"text":"hi"}', "--node", "asked", **never)
        check(called.returncode == 0, f"the unrecorded call: {called}")
        told = [called.stderr.count(name) for name in ["OTEL_TRACES_EXPORTER", "OTEL_PROPAGATORS"]]
        check(told == [1, 1], f"variables for others: {called}")
        # The nodes retain this trace locally and do not export it.
        kept = json.loads(run(qmesh, data, "trace", "--all", "-o", "json", "--node", "asked").stdout)
        check(len({call["trace"] for call in kept}) == 2, f"kept are {kept}")
        # The metrics of idle nodes arrive with the next export, half a second after the previous one.
        waits_until = time.monotonic() + 30
        while "qmesh.sessions" not in metrics.metrics and time.monotonic() < waits_until:
            time.sleep(0.05)
        end(asked, "asked")
        end(far, "far")
        spans = traces.take()
        check(len(spans) == 6, f"{len(spans)} spans, not 6: {[span.name for _, _, span in spans]}")
        one_trace(spans, began, ended)
        for name in ["rpc.client.call.duration", "rpc.server.call.duration", "qmesh.sessions", "qmesh.calls.ended"]:
            check(name in metrics.metrics, f"no {name} in {sorted(metrics.metrics)}")
        points = metrics.metrics["rpc.server.call.duration"][-1].histogram.data_points
        calls = {attributes(point)["rpc.method"]: point.count for point in points}
        check(calls == {"echo.Echo/say": 2}, f"the service measured {calls}")


def demo(qmesh: str, traces: Traces, logs: Logs, endpoint: str) -> None:
    command = [qmesh, "demo", "--pace", "60", "-o", "json"]
    environment = {**os.environ, "OTEL_EXPORTER_OTLP_ENDPOINT": endpoint}
    shown = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    check(shown.returncode == 0, f"the demo: {shown}")
    report = json.loads(shown.stdout.splitlines()[-1])
    spans = [(attributes(span).get("qmesh.node"), span) for _, _, span in traces.take()]
    nodes = {node for node, span in spans if span.kind == Span.SPAN_KIND_SERVER}
    living = {"words-1", "words-2", "words-3", "words-4"} - {report["killed"]}
    check(living <= nodes, f"spans of {nodes}, not of all that lived on: {living}")
    check(any((span.trace_id, span.span_id) in logs.places for _, span in spans), "no log record names an exported span")
    ids = {span.span_id for _, span in spans}
    roots = [span for _, span in spans if not span.parent_span_id]
    calls = report["calls"] + report["resent"] + report["empty_calls"]
    check(len(roots) == calls, f"{len(roots)} traces of {calls} calls")
    whole = [span for node, span in spans if node and node != report["killed"] and span.parent_span_id]
    lost = [span for span in whole if span.parent_span_id not in ids]
    check(whole and not lost, f"{len(lost)} spans whose parents did not come, of {len(whole)}")


def main() -> None:
    qmesh = os.path.abspath(sys.argv[1])
    server = grpc.server(futures.ThreadPoolExecutor(8))
    traces, metrics, logs = Traces(), Metrics(), Logs()
    logs_service_pb2_grpc.add_LogsServiceServicer_to_server(logs, server)
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(traces, server)
    metrics_service_pb2_grpc.add_MetricsServiceServicer_to_server(metrics, server)
    endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    three_processes(qmesh, traces, metrics, endpoint)
    demo(qmesh, traces, logs, endpoint)
    server.stop(None)
    print("otlp: one trace through three processes, and a demo of five, are whole")


if __name__ == "__main__":
    main()
