"""Spans and trace context, if the program has configured OpenTelemetry's SDK. The package never imports it otherwise."""

import sys
from contextlib import AbstractContextManager
from typing import Any

from ._context import Context


class Tracing:
    def __init__(self) -> None:
        from opentelemetry import trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._trace, self._tracer, self._propagator = trace, trace.get_tracer("qmesh"), TraceContextTextMapPropagator()

    def span(self, name: str, context: Context, *, is_consumer: bool) -> AbstractContextManager[Any]:
        carrier = {"traceparent": context.traceparent or "", "tracestate": context.tracestate or ""}
        service, _, method = name.rpartition("/")
        return self._tracer.start_as_current_span(
            name,
            context=self._propagator.extract(carrier),
            kind=self._trace.SpanKind.CONSUMER if is_consumer else self._trace.SpanKind.SERVER,
            attributes={"messaging.system": "qmesh"} if is_consumer else {"rpc.system": "qmesh", "rpc.service": service, "rpc.method": method},
        )

    def carrier(self) -> dict[str, str]:
        """The `traceparent` and `tracestate` of the current span, if there is one."""
        carrier: dict[str, str] = {}
        self._propagator.inject(carrier)
        return carrier


_tracing: Tracing | None = None


def active() -> Tracing | None:
    global _tracing
    if _tracing is None and (sdk := sys.modules.get("opentelemetry.sdk.trace")):
        provider = sys.modules["opentelemetry.trace"].get_tracer_provider()
        # Another thread may still be importing the SDK.
        if isinstance(provider, getattr(sdk, "TracerProvider", ())):
            _tracing = Tracing()
    return _tracing
