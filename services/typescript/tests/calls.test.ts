// Calls, values, errors and streams between a client and a service.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { get } from "node:http";
import type { AddressInfo } from "node:net";
import { after, test } from "node:test";

import { client, configure, context, contract, serve, StatusError } from "@qmesh/node";
import { middleware } from "@qmesh/node/express";
import { testNode } from "@qmesh/node/testing";
import { bytes } from "@qmesh/node/zod";
import { toStandardJsonSchema } from "@valibot/to-json-schema";
import express from "express";
import * as v from "valibot";
import { z } from "zod";

import { collect, deferred, until } from "./support.js";

const TRACE = "0af7651916cd43dd8448eb211c80319c";
const traceparent = `00-${TRACE}-b7ad6b7169203331-01`;

const Tree = z.object({
  name: z.string(),
  get children() {
    return z.array(Tree);
  },
});
const Values = z.object({
  safe: z.int(),
  signed: z.int64(),
  unsigned: z.uint64(),
  float: z.number(),
  bytes: bytes(),
  tree: Tree,
  shape: z.discriminatedUnion("kind", [z.object({ kind: z.literal("dot") }), z.object({ kind: z.literal("circle"), radius: z.int() })]),
  counts: z.record(z.string(), z.int()),
  pair: z.tuple([z.string(), z.int32()]),
  colour: z.enum(["red", "green"]),
  nullable: z.string().nullable(),
  optional: z.string().optional(),
  any: z.unknown(),
});
const Seen = z.object({
  caller: z.string(),
  key: z.string().optional(),
  deadline: z.number().optional(),
  traceparent: z.string().optional(),
  metadata: z.record(z.string(), z.string()),
});
const Lab = contract("test.Lab", {
  echo: { input: Values, output: Values },
  tree: { input: Tree, output: Tree },
  greetUser: { input: z.object({ name: z.string().refine(async (name) => name !== "").default("world") }), output: z.string() },
  order: { input: z.object({ lines: z.array(z.object({ sku: z.string().min(2) })) }) },
  fail: { input: z.object({ how: z.enum(["declared", "thrown", "nested", "result"]) }), output: z.int32() },
  seen: { output: Seen },
  nested: { output: Seen },
  detached: { output: Seen },
  background: {},
  hang: { input: z.object({ depth: z.int32().default(0) }) },
  notify: { input: z.object({ text: z.string() }), oneWay: true },
  count: { input: z.object({ to: z.int32(), fails: z.boolean().default(false) }), download: z.int32() },
  sum: { upload: z.int32().refine((item) => item !== 13), output: z.int() },
  double: { upload: z.int32(), download: z.int32() },
});

const node = await testNode();
after(() => node.close());

const lab = client(Lab);
let [started, stopped, released] = [deferred(), deferred(), deferred()];
const reset = () => ([started, stopped, released] = [deferred(), deferred(), deferred()]);
const notified = deferred<string>();
let late: Promise<z.infer<typeof Seen>>;
let produced = 0;

await serve(Lab, {
  echo: (values) => values,
  tree: (tree) => tree,
  greetUser: ({ name }) => `hello ${name}`,
  order: () => assert.fail("the handler ran"),
  async fail({ how }): Promise<number> {
    if (how === "declared") throw new StatusError("NOT_FOUND", "no such thing");
    if (how === "thrown") throw new RangeError("secret");
    return how === "nested" ? lab.fail({ how: "declared" }) : 0.5;
  },
  seen: () => context(),
  nested: () => lab.seen(),
  detached: () => lab.seen({}, { detached: true }),
  background() {
    late = released.promise.then(() => lab.seen());
  },
  async hang({ depth }): Promise<void> {
    if (depth > 0) return lab.hang({ depth: depth - 1 });
    started.resolve();
    await once(context().signal, "abort");
    stopped.resolve();
  },
  notify: ({ text }) => notified.resolve(text),
  async *count({ to, fails }) {
    try {
      for (produced = 0; produced < to; ) yield produced++;
      if (fails) throw new StatusError("OUT_OF_RANGE", "no more");
    } finally {
      stopped.resolve();
    }
  },
  sum: async (_, items) => (await collect(items)).reduce((sum, item) => sum + item, 0),
  async *double(_, items) {
    for await (const item of items) yield 2 * item;
  },
});

test("values arrive unchanged", async () => {
  const values: z.infer<typeof Values> = {
    safe: Number.MAX_SAFE_INTEGER,
    signed: -(2n ** 63n),
    unsigned: 1n,
    float: -0,
    bytes: Buffer.from([0, 255]),
    tree: { name: "é😀", children: [{ name: "", children: [] }] },
    shape: { kind: "circle", radius: 2 ** 40 },
    counts: { constructor: -(2 ** 40) },
    pair: ["a", -1],
    colour: "green",
    nullable: null,
    any: JSON.parse('{"__proto__": [1, 0.5, 1099511627776, null]}'),
  };
  assert.deepEqual(await lab.echo({ ...values, optional: undefined }), values);
  const others = { ...values, float: 2 ** 60, unsigned: 2n ** 64n - 1n, optional: "x", bytes: Buffer.alloc(1_000_000, 7), any: [NaN, -0] };
  assert.deepEqual(await lab.echo(others), others);
  assert.deepEqual(await lab.tree(values.tree), values.tree);
});

test("defaults and asynchronous checks apply, and any spelling names a method", async () => {
  assert.equal(await lab.greetUser(), "hello world");
  await assert.rejects(lab.greetUser({ name: "" }), { reason: "badArguments" });
  for (const name of ["greetUser", "greet_user", "GreetUser"]) assert.equal(await client("test.Lab")[name]({ name }), `hello ${name}`);
});

test("wrong arguments fail with their path, and are not executed", async () => {
  const expected = { name: "Failure", reason: "badArguments", code: "INVALID_ARGUMENT", message: /lines\[1\]\.sku/ };
  await assert.rejects(lab.order({ lines: [{ sku: "ok" }, { sku: "x" }] }), { ...expected, outcome: "notExecuted" });
  await assert.rejects(client("test.Lab").order({ lines: [{ sku: "ok" }, { sku: 1 }] }), { ...expected, outcome: /^not/ });
});

test("a call that cannot be written fails alone", async () => {
  await assert.rejects(client("test.Lab").order({ lines: new Set() }), { outcome: "notSent", reason: "badArguments" });
  await assert.rejects(client("test.Lab").order({ lines: Buffer.alloc(128 << 20) }), { outcome: "notSent", reason: "tooLarge" });
  await assert.rejects(lab.seen({}, { timeout: "1s" as never }), { outcome: "notSent", message: /timeout must be/ });
  await assert.rejects(lab.seen({}, { signal: AbortSignal.abort() }), { outcome: "notSent", reason: "cancelled" });
  await assert.rejects(client("test.Missing").m({}, { failFast: true }), { outcome: "notSent" });
  assert.throws(() => configure({}), /already has a node/);
  await lab.seen();
});

test("errors keep their code and outcome", async (t) => {
  const log = t.mock.method(console, "error", () => {});
  await assert.rejects(lab.fail({ how: "declared" }), { name: "ServiceError", outcome: "answered", code: "NOT_FOUND", message: "no such thing" });
  await assert.rejects(lab.fail({ how: "thrown" }), { outcome: "unknown", reason: "panicked", message: /^(?!.*secret).*RangeError/ });
  await assert.rejects(lab.fail({ how: "nested" }), { name: "Failure", outcome: "unknown", code: "NOT_FOUND" });
  await assert.rejects(lab.fail({ how: "result" }), { outcome: "unknown", reason: "badReply" });
  assert.equal(log.mock.callCount(), 3);
});

test("a handler sees its call, and nested calls inherit deadline and trace", async () => {
  const seen = await client(Lab, { key: "k", metadata: { a: "1" } }).seen({}, { metadata: { b: "2" }, retries: 0 });
  assert.deepEqual([seen.caller, seen.key, seen.metadata], ["node/test", "k", { a: "1", b: "2" }]);
  const nested = await lab.nested({}, { timeout: 4000, traceparent, at: "test" });
  assert.ok(nested.deadline! <= Date.now() + 4000);
  assert.match(nested.traceparent!, new RegExp(TRACE));
});

test("a detached call has its own deadline", async () => {
  const seen = await lab.detached({}, { timeout: 4000 });
  assert.ok(seen.deadline! > Date.now() + 4000);
});

test("background work keeps only the trace", async () => {
  reset();
  await lab.background({}, { timeout: 4000, traceparent });
  released.resolve();
  const seen = await late;
  assert.ok(seen.deadline! > Date.now() + 4000);
  assert.match(seen.traceparent!, new RegExp(TRACE));
});

test("cancellation and deadlines reach nested handlers", async () => {
  reset();
  const controller = new AbortController();
  const call = lab.hang({ depth: 2 }, { signal: controller.signal, timeout: 600_000 });
  await started.promise;
  controller.abort();
  await assert.rejects(call, { outcome: "unknown", reason: "cancelled", code: "CANCELLED" });
  await stopped.promise;

  reset();
  await assert.rejects(lab.hang({}, { timeout: 500 }), { reason: "deadlineExceeded" });
  await stopped.promise;
});

test("a one-way call reaches its handler", async () => {
  assert.equal(await lab.notify({ text: "hi" }), undefined);
  assert.equal(await notified.promise, "hi");
});

test("streams flow in both directions, beyond their credit", async () => {
  const numbers = Array.from({ length: 500 }, (_, index) => index);
  assert.deepEqual(await collect(lab.count({ to: 500 })), numbers);
  assert.equal(await lab.sum({}, numbers.map(() => 2)), 1000);
  assert.deepEqual(await collect(lab.double({}, lab.count({ to: 500 }))), numbers.map((number) => 2 * number));
  assert.deepEqual(await collect(client("test.Lab").count({ to: 2 })), [0, 1]);
  await assert.rejects(collect(client("test.Lab").seen()), /no stream/);
});

test("streams report errors after their items", async () => {
  const items: number[] = [];
  const read = async () => {
    for await (const item of lab.count({ to: 2, fails: true })) items.push(item);
  };
  await assert.rejects(read, { name: "StreamError", code: "OUT_OF_RANGE", message: /no more/ });
  assert.deepEqual(items, [0, 1]);
  await assert.rejects(collect(lab.count({ to: 0.5 })), { reason: "badArguments" });
  await assert.rejects(lab.sum({}, [1, 13]), { code: "INVALID_ARGUMENT" });
  await assert.rejects(lab.sum({}, lab.count({ to: 1, fails: true })), { reason: "cancelled", message: /no more/ });
});

test("a slow reader holds a generator back, and leaving closes it", async () => {
  reset();
  const stream = lab.count({ to: 2 ** 31 - 1 })[Symbol.asyncIterator]();
  await stream.next();
  await until("the generator stalls", async () => {
    const before = produced;
    for (let trips = 0; trips < 20; trips++) await lab.seen();
    return produced === before;
  });
  await stream.return?.();
  await stopped.promise;
});

test("concurrency is bounded, and close waits for handlers", async () => {
  const Slow = contract("test.Slow", { work: {} });
  const gate = deferred();
  let [running, most] = [0, 0];
  const served = await serve(Slow, { work: async () => ((most = Math.max(most, ++running)), await gate.promise, running--) }, { concurrency: 2 });
  const calls = Array.from({ length: 6 }, () => client(Slow).work());
  await until("two handlers run", () => running === 2);
  await lab.seen();
  gate.resolve();
  await Promise.all(calls);
  assert.equal(most, 2);
  await served.close();

  reset();
  const again = await serve(Slow, { work: () => (started.resolve(), released.promise) });
  const call = client(Slow).work();
  await started.promise;
  const closed = again.close().then(() => "closed");
  assert.equal(await Promise.race([closed, lab.seen().then(() => "open")]), "open");
  released.resolve();
  await Promise.all([call, closed]);
  await assert.rejects(client(Slow).work({}, { timeout: 300 }), { outcome: /^not/ });
});

test("another library's schemas work", async () => {
  const input = toStandardJsonSchema(v.object({ n: v.pipe(v.number(), v.integer()) }));
  const Valibot = contract("test.Valibot", { next: { input, output: input } });
  await serve(Valibot, { next: ({ n }) => ({ n: n + 1 }) });
  assert.deepEqual(await client(Valibot).next({ n: 2 ** 40 }), { n: 2 ** 40 + 1 });
});

test("the middleware adopts a request's trace and disconnect", async (t) => {
  const app = express().use(middleware(), express.json());
  app.post("/seen", async (_, response) => void response.json(await lab.seen()));
  app.get("/hang", () => lab.hang({}, { timeout: 600_000 }).catch(() => released.resolve()));
  const server = app.listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const base = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;

  const post = (header: string) => fetch(`${base}/seen`, { method: "POST", body: "{}", headers: { traceparent: header, "content-type": "application/json" } });
  assert.match(await (await post(traceparent)).text(), new RegExp(TRACE));
  assert.equal((await post("nonsense")).status, 200);

  reset();
  const request = get(`${base}/hang`).on("error", () => {});
  await started.promise;
  request.destroy();
  await Promise.all([stopped.promise, released.promise]);
});
