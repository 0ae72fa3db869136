// A value arrives and reloads as it was, or is refused with its path.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import { after, mock, test } from "node:test";

import { client, contract, consume, map, publish, send, serve } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { bytes } from "@qmesh/node/zod";
import { z } from "zod";

import { cell, GROWING, uniqueName } from "./cell.js";
import { collect, deferred } from "./support.js";

const node = await testNode();
after(() => node.close());
// The worker logs every refusal.
mock.method(console, "error", () => {});

class Money {
  currency = "EUR";
  #cents = 5;

  toJSON() {
    return { currency: this.currency, cents: this.#cents };
  }
}

class Secret {
  #text = "x";

  reveal() {
    return this.#text;
  }
}

class Price {
  currency = "EUR";
  #cents = 5;

  get cents() {
    return this.#cents;
  }
}

/** A private field, as compilers write it for older engines. */
const texts = new WeakMap<object, string>();
class Compiled {
  constructor() {
    texts.set(this, "x");
  }

  reveal() {
    return texts.get(this);
  }
}

test("a state that its schema changes each time is refused", async () => {
  for (const price of GROWING) {
    const { turn } = await cell(z.object({ prices: z.array(price).default([]) }));
    await assert.rejects(turn({ prices: [0, 1] }), /new state is invalid: prices\[1\]: .*remove the transform/);
    assert.deepEqual(await turn(), { prices: [] });
  }
});

test("a schema may normalise a state", async () => {
  const { turn } = await cell(z.object({ mail: z.string().trim().toLowerCase().default("NONE"), count: z.coerce.bigint().default(0n) }));
  await turn();
  await turn({ mail: " Ada ", count: 1, extra: true });
  assert.deepEqual(await turn(), { mail: "ada", count: 1n });
});

test("untyped state keeps its value, or is refused", async () => {
  const { turn } = await cell(z.object({ any: z.any().optional() }));
  for (const value of [new Set([1]), new Map(), new ArrayBuffer(1), new Money(), new Secret(), new Date(0), 5n, 2n ** 70n, undefined]) {
    await assert.rejects(turn({ any: [value] }), /new state is invalid: any\[0\]: .*plain/);
  }
  for (const any of [2 ** 40, 2 ** 60, 2n ** 60n, -0, NaN, Uint8Array.of(1), { a: [null, "x", {}] }]) {
    await turn({ any });
    assert.deepEqual(await turn(), { any });
  }
});

test("a union does not drop the field of a later variant", async () => {
  const [Pending, Paid] = [z.object({ id: z.string() }), z.object({ id: z.string(), cents: z.int32() })];
  const order = { id: "a", cents: 5 };
  const Shadowed = z.object({ order: z.union([Pending, Paid]).optional() });
  const message = /order.cents: .*z.discriminatedUnion/;
  await assert.rejects((await cell(Shadowed)).turn({ order }), message);

  const Orders = contract("test.Orders", { put: { input: Shadowed }, get: { output: Shadowed } });
  await serve(Orders, { put() {}, get: () => ({ order }) });
  await assert.rejects(client(Orders).put({ order }), { outcome: "notExecuted", message });
  await assert.rejects(client(Orders).get(), message);

  const { turn } = await cell(z.object({ order: z.union([Paid, Pending]).optional() }));
  await turn({ order: { ...order, extra: true } });
  assert.deepEqual(await turn(), { order });

  const variants = [Pending.extend({ kind: z.literal("pending") }), Paid.extend({ kind: z.literal("paid").default("paid") })] as const;
  const tagged = await cell(z.object({ order: z.discriminatedUnion("kind", variants).optional() }));
  await tagged.turn({ order: { ...order, kind: "pending" } });
  assert.deepEqual(await tagged.turn(), { order: { id: "a", kind: "pending" } });
});

test("a bigint reloads where the host knows no type", async () => {
  const cases: [z.ZodType, unknown][] = [
    [z.union([z.string(), z.int64()]), 5n],
    [z.looseObject({ a: z.int64() }), { a: 1n, b: 2 }],
    [z.tuple([z.string(), z.int64().optional()]), ["a", 1n]],
    [z.looseRecord(z.string().regex(/^a/), z.int64()), { a: 1n }],
  ];
  for (const [schema, value] of cases) {
    const { turn } = await cell(z.object({ value: schema.optional() }));
    await turn({ value });
    assert.deepEqual(await turn(), { value });
  }
});

test("a result is never transformed twice", async () => {
  for (const price of GROWING) {
    const Quote = contract(uniqueName(), { one: { output: z.object({ price }) }, all: { download: price }, name: { output: z.string().trim() } });
    await serve(Quote, { one: () => ({ price: 1 }), all: () => [1], name: () => " a " });
    await assert.rejects(client(Quote).one(), /result is invalid: price: .*remove the transform/);
    await assert.rejects(collect(client(Quote).all()), /remove the transform/);
    assert.equal(await client(Quote).name(), "a");
  }
});

test("messages, maps and arguments refuse what they would lose", async () => {
  const refused = (path: string) => ({ outcome: "notSent", reason: "badArguments", message: new RegExp(`: ${path}\\[0\\]: .+: `) });
  const opaque = [new Set([1]), new Map([[1, 2]]), new ArrayBuffer(1), new Error("x"), new Secret(), new Price(), new Compiled(), new Date(NaN), Symbol("x")];
  for (const value of [...opaque, NaN, Infinity, 1n]) {
    await assert.rejects(send("box", { tags: [value] }), refused("tags"));
    await assert.rejects(publish("topic", { tags: [value] }), refused("tags"));
  }
  for (const value of [...opaque, new Money()]) {
    await assert.rejects(map("values").set("k", [value]), refused("value"));
    await assert.rejects(client("test.Any").take({ tags: [value] }), refused("tags"));
  }
});

test("an instance whose data is public is sent, and its getters do not run", async () => {
  let loads = 0;
  class Line {
    count = 2;
    #total: number | undefined;

    get total() {
      return (this.#total ??= this.count * 100);
    }

    get product() {
      return ++loads;
    }
  }
  class Filter {
    declare name?: string;

    isEmpty() {
      return !this.name;
    }
  }
  await map("values").set("line", [new Line(), new Filter()]);
  assert.deepEqual((await map("values").get("line"))?.value, [{ count: 2 }, {}]);
  assert.equal(loads, 0);
});

test("a message has whatever JSON keeps", async (t) => {
  class Tagged {
    id = 1;

    get [Symbol.toStringTag]() {
      return "Tagged";
    }
  }
  const instances = [new Money(), new Tagged(), new Date(0), new URL("https://example.com"), Object("text")];
  const payload = { instances, bytes: [Uint8Array.of(1), Buffer.of(1), Float32Array.of(1)], absent: undefined, method() {} };
  const received = deferred<string>();
  t.after((await consume("kept", (message) => received.resolve(message.text()))).close);
  await send("kept", payload);
  assert.equal(await received.promise, JSON.stringify(payload));
});

test("a union may drop a field of a variant that does not fit", async () => {
  const [Named, Numbered] = [z.object({ id: z.string() }), z.object({ id: z.int(), cents: z.int() })];
  const input = z.object({ order: z.union([Named, Numbered.transform(({ cents }) => ({ id: `${cents}` }))]) });
  const Orders = contract(uniqueName(), { put: { input, output: z.union([Named, Numbered]) } });
  await serve(Orders, { put: ({ order }) => ({ ...order, cents: 1 }) });
  assert.deepEqual(await client(Orders).put({ order: { id: 1, cents: 5 } }), { id: "5" });
});

test("a result's union does not drop a field because an earlier variant has defaults", async () => {
  const output = z.union([z.object({ id: z.string(), tries: z.int().default(0) }), z.object({ id: z.string(), cents: z.int() })]);
  const Orders = contract(uniqueName(), { get: { output } });
  await serve(Orders, { get: () => ({ id: "a", cents: 5 }) });
  await assert.rejects(client(Orders).get(), /cents: .*z.discriminatedUnion/);
});

test("a union of bytes and a string keeps either", async () => {
  const { turn } = await cell(z.object({ values: z.array(z.union([bytes(), z.string()])).default([]) }));
  const state = { values: ["abcd", Uint8Array.of(1), "", new Uint8Array()] };
  await turn(state);
  assert.deepEqual(await turn(), state);
});

test("a random default stays, although no turn changes the state", async () => {
  const { turn } = await cell(z.object({ token: z.string().default(randomUUID) }));
  assert.deepEqual(await turn(), await turn());
});

test("a state that the next turn could not read is refused", async () => {
  const cases: [z.ZodType, unknown][] = [
    [z.object({ name: z.string().min(1).default("") }), {}],
    [z.array(z.string().optional()), [undefined]],
  ];
  for (const [schema, value] of cases) {
    await assert.rejects((await cell(z.object({ value: schema.optional() }))).turn({ value }), /next turn could not read it \(value/);
  }
});

test("a partial update tells an absent field from null", async () => {
  const Patch = z.object({ name: z.string().optional(), mail: z.string().nullish() });
  const Users = contract(uniqueName(), { update: { input: z.object({ patch: Patch }), output: z.array(z.string()) } });
  await serve(Users, { update: ({ patch }) => Object.keys(patch) });
  assert.deepEqual(await client(Users).update({ patch: { name: "a" } }), ["name"]);
  assert.deepEqual(await client(Users).update({ patch: { mail: null } }), ["mail"]);
});
