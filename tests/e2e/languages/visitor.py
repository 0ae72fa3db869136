"""Calls along the chain in a span of OpenTelemetry's SDK, and prints the trace's id."""

import asyncio

import qmesh
from opentelemetry import trace

from e2e.languages.tracing import export_spans


async def main() -> None:
    with trace.get_tracer("visitor").start_as_current_span("visit") as span:
        await qmesh.client("languages.Front").visit()
        print(trace.format_trace_id(span.get_span_context().trace_id))


export_spans("visitor-sdk")
asyncio.run(main())
