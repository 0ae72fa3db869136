"""Python calls Node.js, which calls Rust, which calls a Python entity."""

import asyncio
import itertools
import queue
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

import grpc
import pytest
import qmesh
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest, ExportTraceServiceResponse
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from e2e.languages.generated import Middle
from e2e.languages.mesh import ProgramMesh, started
from e2e.languages.programs import HERE, PATIENCE_SECONDS
from e2e.languages.services import Inbox


@qmesh.contract("languages.Front")
class Front(Middle, Protocol):
    pass


class Receiver(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self) -> None:
        self.endpoint = ""
        #: Each span with the name of its program.
        self.spans: queue.Queue[tuple[str, Span]] = queue.Queue()

    def Export(self, request: ExportTraceServiceRequest, context: grpc.ServicerContext) -> ExportTraceServiceResponse:  # noqa: N802
        for resource in request.resource_spans:
            about = {attribute.key: attribute.value.string_value for attribute in resource.resource.attributes}
            for span in (span for scope in resource.scope_spans for span in scope.spans):
                self.spans.put((about["service.name"], span))
        return ExportTraceServiceResponse()


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    receiver, server = Receiver(), grpc.server(ThreadPoolExecutor(2))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(receiver, server)
    receiver.endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    yield receiver
    server.stop(None).wait()


def test_the_sdks_and_the_nodes_export_one_trace(receiver: Receiver) -> None:
    with started(OTEL_EXPORTER_OTLP_ENDPOINT=receiver.endpoint, OTEL_METRICS_EXPORTER="none", OTEL_BSP_SCHEDULE_DELAY="50") as mesh:
        trace_id = mesh.output(sys.executable, HERE / "visitor.py").strip()
        spans: dict[bytes, tuple[str, Span]] = {}
        while not (chain := ancestry(spans)):
            program, span = receiver.spans.get(timeout=PATIENCE_SECONDS)
            spans[span.span_id] = program, span

    assert {span.trace_id.hex() for _, span in spans.values() if span.name.endswith("visit")} == {trace_id}

    def call(service: str) -> list[tuple[str, str, Span.SpanKind.ValueType]]:
        """A call, its attempt, its arrival and its handler."""
        name = f"languages.{service}/visit"
        return [("qmesh", name, Span.SPAN_KIND_CLIENT)] * 2 + [("qmesh", name, Span.SPAN_KIND_SERVER), ("qmesh", "handler", Span.SPAN_KIND_INTERNAL)]

    assert [(program if program.endswith("-sdk") else "qmesh", span.name, span.kind) for program, span in chain] == [
        ("visitor-sdk", "visit", Span.SPAN_KIND_INTERNAL),
        *call("Front"),
        ("node-sdk", "languages.Front/visit", Span.SPAN_KIND_SERVER),
        *call("Middle"),
        *call("Back"),
        ("python-sdk", "languages.Back/visit", Span.SPAN_KIND_SERVER),
    ]


def ancestry(spans: dict[bytes, tuple[str, Span]]) -> list[tuple[str, Span]]:
    """The spans from the root to the Python entity's handler, or none while one is missing."""
    chain = [(program, span) for program, span in spans.values() if program == "python-sdk"]
    while chain and (parent := chain[0][1].parent_span_id):
        if parent not in spans:
            return []
        chain.insert(0, spans[parent])
    return chain


def test_qmesh_trace_shows_one_trace_without_an_sdk(mesh: ProgramMesh) -> None:
    # Nodes retain only some traces under load, but all of the command line's.
    hops = mesh.ask("call", "languages.Front/visit")
    [trace_id] = {hop["trace_id"] for hop in hops}
    spans = {span["span"]: span for span in mesh.ask("trace", trace_id)}
    chain = [span for span in spans.values() if (span["name"], span["kind"]) == ("languages.Back/visit", "server")]
    while chain[0]["parent"]:
        chain.insert(0, spans[chain[0]["parent"]])
    assert [(span["node"], span["name"]) for span in chain if span["kind"] == "server"] == [
        ("node", "languages.Front/visit"),
        ("rust", "languages.Middle/visit"),
        ("python", "languages.Back/visit"),
    ]


@pytest.mark.usefixtures("mesh")
def test_each_handler_gets_its_caller_the_deadline_and_the_trace() -> None:
    # The nodes' default timeout is longer.
    timeout = PATIENCE_SECONDS / 2
    hops = qmesh.wait(qmesh.client(Front, timeout=timeout).visit())
    assert [hop.caller for hop in hops] == ["node/tests", "node/node", "node/rust"]
    [trace_id] = {hop.trace_id for hop in hops}
    assert trace_id
    for outer, inner in itertools.pairwise([timeout, *(hop.remaining_seconds or 0 for hop in hops)]):
        # Deadlines are rounded to milliseconds.
        assert 0 < inner <= outer + 0.002


@pytest.mark.usefixtures("mesh")
def test_cancelling_the_first_call_cancels_the_last_handler() -> None:
    async def cancel() -> None:
        call = asyncio.create_task(qmesh.client(Front).hold())
        assert await qmesh.client(Inbox).next_hold_event() == "started"
        call.cancel()
        # The held call's own deadline comes later.
        assert await qmesh.client(Inbox, timeout=PATIENCE_SECONDS / 2).next_hold_event() == "cancelled"

    qmesh.wait(cancel())
