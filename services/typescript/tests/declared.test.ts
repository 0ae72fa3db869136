// What a schema adds: the types of a migration's old state, of a client's results, and of instances in arguments.

import assert from "node:assert/strict";
import { after, mock, test } from "node:test";

import { afterCommit, client, contract, Entity, migration, serve } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { migrated, uniqueName } from "./cell.js";
import { collect, deferred } from "./support.js";

const node = await testNode();
after(() => node.close());
// The worker logs every refusal.
mock.method(console, "error", () => {});

const Before = z.object({ cents: z.int64().default(0n) });
const Now = z.object({ mills: z.int64().default(0n) });

test("a migration with its old schema gets that type", async () => {
  const convert = migration(Before, (old) => ({ mills: old.cents * 10n }));
  Entity(Now, { version: 2, migrations: { 1: convert } });
  // @ts-expect-error A wrong type.
  Entity(Now, { version: 2, migrations: { 1: migration(Before, (old) => ({ mills: `${old.cents}` })) } });
  assert.deepEqual(await (await migrated(Before, { cents: 5n }, Now, convert as (old: any) => unknown)).turn(), { mills: 50n });
});

test("a migration with its old schema refuses a forgotten rename and a state of another type", async () => {
  const forgetful = await migrated(Before, { cents: 5n }, Now, migration(Before, (old) => old) as (old: any) => unknown);
  await assert.rejects(forgetful.turn(), { outcome: "notExecuted", message: /cents: .*new name/ });
  const mistaken = await migrated(Before, { cents: 5n }, Now, migration(z.object({ cents: z.string() }), () => ({})) as (old: any) => unknown);
  await assert.rejects(mistaken.turn(), { outcome: "notExecuted", message: /does not fit the schema of the migration from version 1: cents/ });
  assert.throws(() => migration(z.object({ at: z.date() }), () => ({})), /z.iso.datetime/);
});

test("a client gets a bigint where the host knows no type", async () => {
  const Sums = contract(uniqueName(), { one: { output: z.looseObject({ a: z.int64() }) }, all: { download: z.union([z.string(), z.int64()]) } });
  await serve(Sums, { one: () => ({ a: 1n }), all: () => [1n, "1"] });
  assert.deepEqual(await client(Sums).one(), { a: 1n });
  assert.deepEqual(await collect(client(Sums).all()), [1n, "1"]);
});

test("a client's own contract may convert a result, but its union may not drop a field", async () => {
  const name = uniqueName();
  const [Pending, Paid] = [z.object({ at: z.string() }), z.object({ at: z.string(), cents: z.int() })];
  await serve(contract(name, { get: { output: Paid } }), { get: () => ({ at: "1970-01-01", cents: 5 }) });
  assert.deepEqual(await client(contract(name, { get: { output: z.object({ at: z.coerce.date() }) } })).get(), { at: new Date(0) });
  await assert.rejects(client(contract(name, { get: { output: z.union([Pending, Paid]) } })).get(), /cents: .*z.discriminatedUnion/);
});

test("an instance in the arguments is read as the schema declares it", async () => {
  class Line {
    sku = "pear";
    #cents = 5;
    #margin = 2;

    get cents() {
      return this.#cents;
    }

    get margin() {
      return this.#margin;
    }
  }
  const input = z.object({ lines: z.array(z.object({ sku: z.string(), cents: z.int().optional() })) });
  const Orders = contract(uniqueName(), { put: { input } });
  let received = deferred<unknown>();
  await serve(Orders, { put: ({ lines }) => received.resolve(lines) });
  await client(Orders).put({ lines: [new Line()] });
  assert.deepEqual(await received.promise, [{ sku: "pear", cents: 5 }]);

  received = deferred();
  const Cart = contract(uniqueName(), { buy: {} });
  class Buyer extends Entity(z.object({})) {
    buy() {
      afterCommit(client(Orders).put, { lines: [new Line()] });
    }
  }
  await serve(Cart, Buyer);
  await client(Cart, { key: "k" }).buy();
  assert.deepEqual(await received.promise, [{ sku: "pear", cents: 5 }]);
});
