"""Makes nested calls under OpenTelemetry's SDK, and prints its spans."""

import asyncio
import json

import qmesh
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from shop import Cart, Prices, Stock

exporter, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)


async def main() -> None:
    async with qmesh.serve(Prices(), Cart, Stock):
        with trace.get_tracer("test").start_as_current_span("checkout"):
            await qmesh.client(Cart, key="ada").add("pear")


asyncio.run(main())
spans = exporter.get_finished_spans()
print(json.dumps({span.name: {"trace": span.context.trace_id, "kind": span.kind.name, "has_parent": span.parent is not None} for span in spans}))
