// Entities and unfinished runs that 0.1.4 has stored. `programs/released.ts` has written them.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import { client, find } from "@qmesh/node";
import { type TestNode, testNode } from "@qmesh/node/testing";

import { Account, DAY, FIRST_DEPOSIT, serveAll, steps, Trip } from "./programs/released.js";
import { path, qmesh } from "./support.js";

async function restoredNode(t: TestContext): Promise<TestNode> {
  const node = await testNode();
  t.after(node.close);
  await serveAll();
  await qmesh(node.dataDir, "restore", path("released/0.1.4"));
  return node;
}

test("an entity keeps its state, index, reply and reminder", async (t) => {
  const node = await restoredNode(t);
  const ada = client(Account, { key: "ada" });
  assert.deepEqual(await find(Account, "city", "Oslo").page(10), ["ada"]);
  assert.equal(await ada.deposit({ city: "Oslo", deposit: FIRST_DEPOSIT }, { idempotencyKey: "first" }), 1);
  assert.deepEqual(await ada.statement(), { city: "Oslo", deposits: [FIRST_DEPOSIT], points: 2n ** 60n });
  await node.runReminder(Account, "ada", "reward");
  assert.equal((await ada.statement()).points, 2n ** 60n + 1n);
});

test("runs continue with their ids, and repeat no step", async (t) => {
  const node = await restoredNode(t);
  assert.deepEqual(await find(Trip, "status", "waiting").page(10), ["sleeping", "waiting"]);

  await Trip.run("waiting").signal("extra", "museum");
  assert.deepEqual(await Trip.run("waiting").result(), [
    "flight c9e28095759c7626d41bce301ecdbc56",
    "hotel 78d7d56d7bc21bb8ffb52d2534bd3800",
    "7 points",
    "museum d49fc4978bf2be59e0779e49cd6c6755",
  ]);
  assert.equal((await Trip.run("sleeping").status()).status, "waiting");

  await node.skipTime(100 * 365 * DAY);
  assert.deepEqual(await Trip.run("sleeping").result(), [
    "flight c179bcf9e56656abd4eeaae70af16da2",
    "hotel 654f84efe23db29b11d37451bbd22139",
    "7 points",
    "taxi f6911fb48910882a61fc066d2b1201de",
  ]);
  assert.deepEqual(steps, ["museum", "taxi"]);
  for (const key of ["sleeping", "waiting"]) {
    assert.equal((await client(Account, { key }).statement()).points, 7n);
  }
});
