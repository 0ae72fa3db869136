// Spans for handlers, if the program has configured OpenTelemetry's SDK.

import { createRequire } from "node:module";

import type * as Api from "@opentelemetry/api";

import { origin } from "./origin.js";
import type { Trace } from "./scope.js";

/** Where the API registers the SDK. Reading it costs nothing in a program without one. */
const REGISTRY = Symbol.for("opentelemetry.js.api.1");

let loaded: typeof Api | null | undefined;

export function isTracing(): boolean {
  return api() !== null;
}

function api(): typeof Api | null {
  if (!(globalThis as { [REGISTRY]?: { trace?: unknown } })[REGISTRY]?.trace) return null;
  if (loaded !== undefined) return loaded;
  try {
    return (loaded = createRequire(origin)("@opentelemetry/api") as typeof Api);
  } catch {
    console.error("qmesh: handlers get no spans, because @opentelemetry/api is not installed beside @qmesh/node");
    return (loaded = null);
  }
}

/** Returns the context of the active span. `scope` is that of the running handler or request. */
export function activeTrace(scope: Trace | undefined): Trace | undefined {
  const otel = api();
  const span = otel?.trace.getSpanContext(otel.context.active());
  if (!span || !otel?.isSpanContextValid(span)) return undefined;
  const traceparent = `00-${span.traceId}-${span.spanId}-0${span.traceFlags & 1}`;
  // The span belongs to a trace that the SDK has started, and the nodes continue their own.
  const retained = scope && isOnlyRetained(scope) ? scope.tracestate : undefined;
  return { traceparent, tracestate: [retained, span.traceState?.serialize()].filter(Boolean).join(",") || undefined };
}

/** Whether only the nodes retain the trace. Any `traceparent` then repeats its ids, and the flags are no sampling decision. */
function isOnlyRetained({ traceparent = "", tracestate = "" }: Trace): boolean {
  return tracestate.startsWith(`qmesh=${traceparent.slice(3, -3)}`);
}

/** Runs a handler in a server span. The handler returns the error that it has answered with. */
export async function inSpan(service: string, method: string, parent: Trace, run: () => Promise<unknown>): Promise<void> {
  const otel = api()!;
  let outer = otel.ROOT_CONTEXT;
  if (parent.traceparent && !isOnlyRetained(parent)) {
    const [, traceId, spanId, flags] = parent.traceparent.split("-");
    const traceState = parent.tracestate ? otel.createTraceState(parent.tracestate) : undefined;
    outer = otel.trace.setSpanContext(outer, { traceId, spanId, traceFlags: parseInt(flags, 16), traceState, isRemote: true });
  }
  const attributes = { "rpc.system": "qmesh", "rpc.service": service, "rpc.method": method };
  const span = otel.trace.getTracer("@qmesh/node").startSpan(`${service}/${method}`, { kind: otel.SpanKind.SERVER, attributes }, outer);
  const error = await otel.context.with(otel.trace.setSpan(outer, span), run);
  if (error !== undefined) span.setStatus({ code: otel.SpanStatusCode.ERROR });
  if (error instanceof Error) span.recordException(error);
  span.end();
}
