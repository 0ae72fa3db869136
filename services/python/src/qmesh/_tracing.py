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
        carrier = {} if _has_placeholder(context) else {"traceparent": context.traceparent or "", "tracestate": context.tracestate or ""}
        service, _, method = name.rpartition("/")
        return self._tracer.start_as_current_span(
            name,
            context=self._propagator.extract(carrier),
            kind=self._trace.SpanKind.CONSUMER if is_consumer else self._trace.SpanKind.SERVER,
            attributes={"messaging.system": "qmesh"} if is_consumer else {"rpc.system": "qmesh", "rpc.service": service, "rpc.method": method},
        )

    def carrier(self, context: Context | None) -> dict[str, str]:
        """The `traceparent` and `tracestate` of the current span, if there is one. `context` is that of the running handler."""
        carrier: dict[str, str] = {}
        self._propagator.inject(carrier)
        if carrier and context and context.tracestate and _has_placeholder(context):
            # The handler's span has started a trace of the SDK, and the nodes continue their own.
            carrier["tracestate"] = ",".join(filter(None, [context.tracestate, carrier.get("tracestate")]))
        return carrier


def _has_placeholder(context: Context) -> bool:
    """Whether `traceparent` only repeats the ids of a trace that the nodes retain. Its flags are then no sampling decision."""
    return context.traceparent is not None and (context.tracestate or "").startswith(f"qmesh={context.traceparent[3:-3]}")


_tracing: Tracing | None = None


def active() -> Tracing | None:
    global _tracing
    if _tracing is None and (sdk := sys.modules.get("opentelemetry.sdk.trace")):
        provider = sys.modules["opentelemetry.trace"].get_tracer_provider()
        # Another thread may still be importing the SDK.
        if isinstance(provider, getattr(sdk, "TracerProvider", ())):
            _tracing = Tracing()
    return _tracing
