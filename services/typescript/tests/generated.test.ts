// States of generated types are equal after three turns, a restart of the node and a migration, or were refused.

import assert from "node:assert/strict";
import { after, mock, test } from "node:test";

import { configure, leave } from "@qmesh/node";
import { bytes } from "@qmesh/node/zod";
import * as fc from "fast-check";
import { z } from "zod";

import { cell, GROWING } from "./cell.js";
import { hosts, temporaryDirectory } from "./support.js";

const dataDir = temporaryDirectory();
configure({ dataDir });
after(leave);
// The worker logs every refusal.
mock.method(console, "error", () => {});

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
  { schema: z.enum(["a", "b"]), values: fc.constantFrom("a", "b"), isPlain: true },
  { schema: z.string().trim().refine((text) => text !== ""), values: fc.constantFrom("a", "a b"), isPlain: true },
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

interface Case {
  type: Type;
  value: unknown;
}

/** Runs the first turns, and returns the check for after the restart. */
async function store({ type, value }: Case): Promise<() => Promise<void>> {
  const State = z.object({ value: type.schema.optional() });
  const { name, turn } = await cell(State);
  const refusal = await turn({ value }).then(() => undefined, (error: Error) => error);
  if (refusal) {
    assert.ok(!type.isPlain, refusal);
    assert.match(refusal.message, /new state is invalid: value/);
  }
  const expected = refusal ? {} : { value };
  for (let turns = 0; turns < 3; turns++) assert.deepEqual(await turn(), expected);

  return async () => {
    const restarted = await cell(State, {}, name);
    assert.deepEqual(await restarted.turn(), expected);
    await restarted.close();
    const upgraded = await cell(State, { version: 2, migrations: { 1: (old) => old } }, name);
    assert.deepEqual(await upgraded.turn(), expected);
  };
}

async function surviveOrAreRefused(batch: Case[]): Promise<void> {
  // Most of a case's time is spent waiting for the node, so all run at once.
  const checks = await Promise.all(batch.map(store));
  await leave();
  assert.deepEqual(hosts(dataDir), []);
  await Promise.all(checks.map((check) => check()));
  await leave();
}

test("generated states are equal after three turns, a restart and a migration, or were refused", async () => {
  const cases = types(2).chain((type) => type.values.map((value) => ({ type, value, [fc.toStringMethod]: () => fc.stringify(value) })));
  const batches = fc.array(cases, { minLength: 20, maxLength: 20 });
  await fc.assert(fc.asyncProperty(batches, surviveOrAreRefused), { seed: 75, numRuns: 2, endOnFailure: true });
});
