// Spans in a program that has configured OpenTelemetry's SDK.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { client, context, contract, serve, StatusError } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { qmesh, until } from "./support.js";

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

test("the SDK starts its own trace, and an exception is in the nodes' trace with its stack", async (t) => {
  t.mock.method(console, "error", () => {});
  const Throwing = contract("test.Throwing", { outer: {}, inner: {} });
  let retained = "";
  await serve(Throwing, {
    async outer() {
      retained = context().traceparent!.split("-")[1];
      assert.notEqual(trace.getActiveSpan()!.spanContext().traceId, retained);
      await assert.rejects(client(Throwing).inner(), (error: Error) => !error.message.includes("pear"));
    },
    inner() {
      throw new RangeError("no pear", { cause: new Error("no tree") });
    },
  });
  await client(Throwing).outer();

  const spans: any[] = JSON.parse(await qmesh(node.dataDir, "trace", retained, "-o", "json"));
  const { parent, attributes } = spans.find((span) => span.name === "test.Throwing/inner failed");
  assert.equal(spans.find((span) => span.span === parent).name, "handler");
  assert.deepEqual([attributes["exception.type"], attributes["exception.message"]], ["RangeError", "no pear"]);
  assert.match(attributes["exception.stacktrace"], /telemetry\.test\.js[^]*Caused by: Error: no tree/);
});
