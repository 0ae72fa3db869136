// A value arrives and reloads as it was, or is refused with its path.

import assert from "node:assert/strict";
import { after, mock, test } from "node:test";

import { client, contract, Entity, type EntityOptions, map, publish, type Schema, send, serve } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { bytes } from "@qmesh/node/zod";
import fc from "fast-check";
import { z } from "zod";

import { collect } from "./support.js";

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

const hundredfold = (value: number) => value * 100;
const GROWING = [
  z.number().transform(hundredfold).pipe(z.number()),
  z.codec(z.number(), z.number(), { decode: hundredfold, encode: (value) => value / 100 }),
  z.preprocess((value) => hundredfold(value as number), z.number()),
  z.number().overwrite(hundredfold),
  z.number().transform(async (value) => hundredfold(value)).pipe(z.number()),
];

let names = 0;

/** Serves an entity whose state is set and seen without passing through a call. */
async function cell(schema: Schema, options: EntityOptions<Schema, never> = {}, name = `test.Cell${++names}`) {
  const Cell = contract(name, { turn: {} });
  let next: unknown;
  let seen: unknown;
  class Holder extends Entity(schema, options) {
    turn() {
      seen = structuredClone(this.state);
      this.state = next ?? this.state;
    }
  }
  const served = await serve(Cell, Holder);
  async function turn(state?: unknown): Promise<any> {
    next = state;
    await client(Cell, { key: "k" }).turn();
    return seen;
  }
  return { name, turn, close: () => served.close() };
}

async function migrated(before: Schema, state: object, now: Schema, migration: (old: any) => unknown) {
  const first = await cell(before);
  await first.turn(state);
  await first.close();
  return cell(now, { version: 2, migrations: { 1: migration } }, first.name);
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
    const Quote = contract(`test.Quote${++names}`, { one: { output: z.object({ price }) }, all: { download: price }, name: { output: z.string().trim() } });
    await serve(Quote, { one: () => ({ price: 1 }), all: () => [1], name: () => " a " });
    await assert.rejects(client(Quote).one(), /result is invalid: price: .*remove the transform/);
    await assert.rejects(collect(client(Quote).all()), /remove the transform/);
    assert.equal(await client(Quote).name(), "a");
  }
});

test("messages, maps and arguments refuse what they would lose", async () => {
  const refused = (path: string) => ({ outcome: "notSent", reason: "badArguments", message: new RegExp(`: ${path}\\[0\\]: .+: `) });
  const opaque = [new Set([1]), new Map([[1, 2]]), new ArrayBuffer(1), new Error("x"), new Secret()];
  for (const value of [...opaque, Uint8Array.of(1), NaN, 1n]) {
    await assert.rejects(send("box", { tags: [value] }), refused("tags"));
    await assert.rejects(publish("topic", { tags: [value] }), refused("tags"));
  }
  for (const value of [...opaque, new Money()]) {
    await assert.rejects(map("values").set("k", [value]), refused("value"));
    await assert.rejects(client("test.Any").take({ tags: [value] }), refused("tags"));
  }
});

test("an instance is sent as its public fields, or in a message by its toJSON", async () => {
  class Line {
    count = 2;

    get cents() {
      return this.count * 100;
    }
  }
  await map("values").set("line", new Line());
  assert.deepEqual((await map("values").get("line"))?.value, { count: 2 });
  await send("box", [new Line(), new Money(), new Date(0), new URL("https://example.com")]);
});

test("a migration keeps bigints", async () => {
  const Event = z.discriminatedUnion("kind", [z.object({ kind: z.literal("a"), n: z.int64() }), z.object({ kind: z.literal("b"), n: z.int() })]);
  const Before = z.object({ cents: z.int64().default(0n), events: z.array(Event).default([]), sums: z.record(z.string(), z.uint64().nullable()).default({}) });
  const state = { cents: 5n, events: [{ kind: "a", n: 2n ** 40n }, { kind: "b", n: 2 ** 40 }], sums: { x: 2n ** 64n - 1n, y: 0n, z: null } };
  const { turn } = await migrated(Before, state, Before.extend({ note: z.string().default("") }), (old) => ({ ...old, note: "new" }));
  assert.deepEqual([await turn(), await turn()], [{ ...state, note: "new" }, { ...state, note: "new" }]);
});

test("a migration keeps empty bytes", async () => {
  const State = z.object({ data: bytes().optional(), list: z.array(z.int()).default([]) });
  const state = { data: new Uint8Array(), list: [] };
  assert.deepEqual(await (await migrated(State, state, State, (old) => old)).turn(), state);
});

test("a migration that returns a renamed field under its old name is refused", async () => {
  const Before = z.object({ rows: z.array(z.object({ taken: z.int32() })).default([]) });
  const Now = z.object({ rows: z.array(z.object({ reserved: z.int32().default(0), note: z.string().optional() })).default([]) });
  const state = { rows: [{ taken: 3 }] };
  const forgetful = await migrated(Before, state, Now, (old) => old);
  await assert.rejects(forgetful.turn(), { outcome: "notExecuted", message: /rows\[0\].taken: .*reserved is not set.*new name/ });
  const spreading = await migrated(Before, state, Now, (old) => ({ rows: old.rows.map((row: any) => ({ ...row, reserved: row.taken })) }));
  assert.deepEqual(await spreading.turn(), { rows: [{ reserved: 3 }] });
});

/** A schema with its values. A plain one has no transforms, untyped parts or overlapping variants, so it must refuse nothing. */
interface Type {
  schema: z.ZodType;
  values: fc.Arbitrary<unknown>;
  isPlain: boolean;
}

const LEAVES: Type[] = [
  { schema: z.string(), values: fc.string({ unit: "grapheme" }), isPlain: true },
  { schema: z.boolean(), values: fc.boolean(), isPlain: true },
  { schema: z.int(), values: fc.maxSafeInteger(), isPlain: true },
  { schema: z.number(), values: fc.double({ noNaN: true, noDefaultInfinity: true }), isPlain: true },
  { schema: z.int64(), values: fc.oneof(fc.bigInt(-9n, 9n), fc.bigInt(-(2n ** 63n), 2n ** 63n - 1n)), isPlain: true },
  { schema: bytes(), values: fc.uint8Array(), isPlain: true },
  { schema: z.any(), values: fc.oneof(fc.integer(), fc.bigInt(), fc.date({ noInvalidDate: true }), fc.constant(new Set([1]))), isPlain: false },
];
const HOOKS: Type[] = GROWING.map((schema) => ({ schema, values: fc.nat(2), isPlain: false }));

function combinations(a: Type, b: Type): Type[] {
  const isPlain = a.isPlain && b.isPlain;
  const tagged = (kind: string, { schema }: Type) => z.object({ kind: z.literal(kind), part: schema });
  const taggedValues = (kind: string, { values }: Type) => values.map((part) => ({ kind, part }));
  return [
    { ...a, schema: z.array(a.schema), values: fc.array(a.values, { maxLength: 3 }) },
    { ...a, schema: a.schema.nullable(), values: fc.option(a.values) },
    { ...a, schema: z.record(z.string(), a.schema), values: a.values.map((key) => ({ key })) },
    { isPlain, schema: z.tuple([a.schema, b.schema]), values: fc.tuple(a.values, b.values) },
    { isPlain, schema: z.object({ a: a.schema, b: b.schema.optional() }), values: fc.record({ a: a.values, b: b.values }, { requiredKeys: ["a"], noNullPrototype: true }) },
    { isPlain, schema: z.object({ a: a.schema }).extend({ b: z.int().default(7) }), values: a.values.map((part) => ({ a: part, b: 1 })) },
    { ...a, schema: z.looseObject({ a: a.schema }), values: a.values.map((part) => ({ a: part, b: 1 })) },
    { isPlain: false, schema: z.union([z.object({ a: a.schema }), z.object({ a: a.schema, b: b.schema })]), values: fc.record({ a: a.values, b: b.values }, { noNullPrototype: true }) },
    { isPlain, schema: z.discriminatedUnion("kind", [tagged("a", a), tagged("b", b)]), values: fc.oneof(taggedValues("a", a), taggedValues("b", b)) },
  ];
}

function types(depth: number): fc.Arbitrary<Type> {
  const leaf = fc.oneof({ arbitrary: fc.constantFrom(...LEAVES), weight: 5 }, { arbitrary: fc.constantFrom(...HOOKS), weight: 1 });
  return depth === 0 ? leaf : fc.tuple(types(depth - 1), types(depth - 1)).chain((parts) => fc.constantFrom(...parts, ...combinations(...parts)));
}

async function survivesOrIsRefused({ type, value }: { type: Type; value: unknown }): Promise<void> {
  const State = z.object({ value: type.schema.optional() });
  const first = await cell(State);
  const refusal = await first.turn({ value }).then(() => undefined, (error: Error) => error);
  if (refusal) {
    assert.ok(!type.isPlain, refusal);
    assert.match(refusal.message, /new state is invalid: value/);
  }
  const expected = refusal ? {} : { value };
  for (let turns = 0; turns < 3; turns++) assert.deepEqual(await first.turn(), expected);
  await first.close();
  const second = await cell(State, { version: 2, migrations: { 1: (old) => old } }, first.name);
  assert.deepEqual(await second.turn(), expected);
  await second.close();
}

test("generated states are equal after three turns and a migration, or were refused", async () => {
  const cases = types(2).chain((type) => type.values.map((value) => ({ type, value, [fc.toStringMethod]: () => fc.stringify(value) })));
  // Most of a case's time is spent waiting for the node, so several run at once.
  const batches = fc.array(cases, { minLength: 10, maxLength: 10 });
  const property = fc.asyncProperty(batches, async (batch) => void (await Promise.all(batch.map(survivesOrIsRefused))));
  await fc.assert(property, { seed: 75, numRuns: 6, endOnFailure: true });
});
