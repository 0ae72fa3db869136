// Spans in a program that has configured OpenTelemetry's SDK.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { context as contexts, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";
import { client, consume, context, contract, Entity, publish, send, serve, StatusError, subscribe } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { collect, qmesh, until } from "./support.js";

const exporter = new InMemorySpanExporter();
contexts.setGlobalContextManager(new AsyncLocalStorageContextManager());
trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }));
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

test("each kind of handler names its cause", async (t) => {
  t.mock.method(console, "error", () => {});
  const input = z.object({ how: z.string() });
  const Failing = contract("test.Failing", {
    start: { input, output: z.string() },
    refuse: {},
    call: { input },
    stream: { input, download: z.int32() },
    notify: { input, oneWay: true },
  });
  const Keyed = contract("test.Keyed", { turn: { input } });

  async function fail({ how }: { how: string }): Promise<void> {
    if (how === "declared") throw new StatusError("NOT_FOUND", "no pear");
    if (how === "nested") await client(Failing).refuse();
    throw new RangeError("pear");
  }

  await serve(Failing, {
    async start({ how }) {
      await assert.rejects(client(Failing).call({ how }));
      await assert.rejects(client(Keyed, { key: "ada" }).turn({ how }));
      await assert.rejects(collect(client(Failing).stream({ how })));
      await client(Failing).notify({ how });
      await send("jobs", { how });
      await publish("news", { how });
      return context().traceparent!.split("-")[1];
    },
    refuse: () => fail({ how: "declared" }),
    call: fail,
    async *stream(args) {
      await fail(args);
      yield 1;
    },
    notify: fail,
  });
  class Turns extends Entity(z.object({})) {
    turn(args: { how: string }) {
      return fail(args);
    }
  }
  await serve(Keyed, Turns);
  await consume("jobs", (message) => message.attempts > 1 || fail(input.parse(message.json())));
  await subscribe("news", (message) => fail(input.parse(message.json())));

  const handlers = ["test.Failing/call", "test.Failing/notify", "test.Keyed/turn", "process jobs", "process news"];
  const logged = ["test.Failing/call", "test.Failing/stream", "test.Failing/notify", "test.Keyed/turn", "jobs/consume", "news/subscribe"];
  const causes = [
    { how: "plain", status: "panicked", text: "the handler threw RangeError: pear", exception: "RangeError" },
    { how: "declared", status: "service_error", code: "NOT_FOUND", text: "no pear" },
    { how: "nested", status: "service_error", code: "NOT_FOUND", text: "no pear", exception: "ServiceError" },
  ];
  for (const { how, status, code, text, exception } of causes) {
    const id = await client(Failing).start({ how });
    let spans: any[] = [];
    const served = (name: string) => spans.find((span) => span.name === name && ["server", "consumer"].includes(span.kind));
    await until("all handlers have ended", async () => {
      spans = JSON.parse(await qmesh(node.dataDir, "trace", id, "-o", "json"));
      return handlers.every(served);
    });
    assert.ok(spans.every((span) => span.status !== "cancelled"), how);
    for (const name of handlers) {
      const span = served(name);
      // A mailbox learns only the text.
      const expected = name === "process jobs" ? ["service_error", undefined] : [status, code];
      assert.deepEqual([span.status, span.attributes["qmesh.error.code"]], expected, `${how} ${name}`);
      assert.ok(span.detail.includes(text), `${how} ${name}`);
    }
    for (const name of exception ? logged : []) {
      const { attributes } = spans.find((span) => span.name === `${name} failed`);
      assert.equal(attributes["exception.type"], exception);
      assert.match(attributes["exception.stacktrace"], /telemetry\.test\.js/, `${how} ${name}`);
    }
  }
});
