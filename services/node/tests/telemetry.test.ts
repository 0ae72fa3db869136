// Spans in a program that has configured OpenTelemetry's SDK.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { client, context, contract, serve, StatusError } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { until } from "./support.js";

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const node = await testNode();
after(() => node.close());

test("handlers get server spans, and calls send the current span", async () => {
  const Traced = contract("test.Traced", { outer: {}, inner: {} });
  const tracer = trace.getTracer("test");
  const parents: (string | undefined)[] = [];
  let otherTrace = "";
  await serve(Traced, {
    async outer() {
      parents.push(context().traceparent);
      await assert.rejects(client(Traced).inner());
      await tracer.startActiveSpan("other", { root: true }, async (span) => {
        otherTrace = span.spanContext().traceId;
        await assert.rejects(client(Traced).inner());
      });
    },
    inner() {
      parents.push(context().traceparent);
      throw new StatusError("NOT_FOUND", "nothing");
    },
  });
  const { traceId } = await tracer.startActiveSpan("root", async (span) => (await client(Traced).outer(), span.spanContext()));
  await until("the spans have ended", () => exporter.getFinishedSpans().length === 3);

  const [first, second, outer] = exporter.getFinishedSpans();
  const facts = [outer, first, second].map((span) => [span.name, span.kind, span.status.code, span.spanContext().traceId]);
  assert.deepEqual(facts, [
    ["test.Traced/outer", SpanKind.SERVER, SpanStatusCode.UNSET, traceId],
    ["test.Traced/inner", SpanKind.SERVER, SpanStatusCode.ERROR, traceId],
    ["test.Traced/inner", SpanKind.SERVER, SpanStatusCode.ERROR, otherTrace],
  ]);
  assert.deepEqual([outer, first, second].map((span) => span.parentSpanContext?.spanId), parents.map((parent) => parent?.split("-")[2]));
});
