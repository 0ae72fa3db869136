"""An OTLP receiver over gRPC, made of OpenTelemetry's own packages."""

import threading
from collections.abc import Iterator
from concurrent import futures
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import grpc
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2_grpc
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import (
    ExportLogsServiceRequest,
    ExportLogsServiceResponse,
)
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2_grpc
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
    ExportMetricsServiceResponse,
)
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from opentelemetry.proto.metrics.v1.metrics_pb2 import Metric
from opentelemetry.proto.trace.v1.trace_pb2 import ScopeSpans, Span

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
    def Export(  # noqa: N802
        self, request: ExportLogsServiceRequest, context: grpc.ServicerContext
    ) -> ExportLogsServiceResponse:
        for resource in request.resource_logs:
            for scope in resource.scope_logs:
                self.places.update([(record.trace_id, record.span_id) for record in scope.log_records])
        return ExportLogsServiceResponse()


def attributes(holder: Any) -> dict[str, Any]:
    def plain(value: Any) -> Any:
        return getattr(value, value.WhichOneof("value"))

    return {attribute.key: plain(attribute.value) for attribute in holder.attributes}


@dataclass
class Receiver:
    endpoint: str
    traces: Traces
    metrics: Metrics
    logs: Logs


@contextmanager
def receiving() -> Iterator[Receiver]:
    """Serves all three signals on the loopback interface."""
    server = grpc.server(futures.ThreadPoolExecutor(8))
    traces, metrics, logs = Traces(), Metrics(), Logs()
    logs_service_pb2_grpc.add_LogsServiceServicer_to_server(logs, server)
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(traces, server)
    metrics_service_pb2_grpc.add_MetricsServiceServicer_to_server(metrics, server)
    endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        yield Receiver(endpoint, traces, metrics, logs)
    finally:
        server.stop(None)
