// Tests the orders and the warehouse against a real node.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import process from "node:process";
import { after, test } from "node:test";
import { promisify } from "node:util";

import { binary, client, consume, find, hasErrorData, serve } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { DAY, Order, order, Subscription, subscription } from "./orders.js";
import { Article, Warehouse } from "./warehouse.js";

const node = await testNode();
after(() => node.close());

await serve(Warehouse, Article);
await serve(Order, order, { version: 1 });
await serve(Subscription, subscription);

const desk = { customer: "ada", skus: ["desk", "lamp"], cents: 25_000 };

test("an approved order is charged", async () => {
  const run = await Order.start("o-1", desk);
  await run.signal("approved", true);
  assert.equal(await run.result(), "receipt for o-1");
  assert.deepEqual(await find(Order, "attribute", "customer=ada").page(100), ["o-1"]);
});

test("a forgotten order fails, and releases its articles", async () => {
  const before = await client(Warehouse, { key: "desk" }).left();
  const forgotten = await Order.start("o-2", desk);
  await node.skipTime(3 * DAY);
  await assert.rejects(forgotten.result(), { name: "RunError", status: "failed" });
  assert.equal(await client(Warehouse, { key: "desk" }).left(), before);
});

test("a subscription orders every month, and its journal replays", async () => {
  const run = await Subscription.start("bob", { customer: "bob", skus: ["tea"], cents: 500 });
  assert.equal(await run.progress(), "receipt for bob/order");
  await node.skipTime(30 * DAY);
  assert.equal(await run.progress(), "receipt for bob/order/2");

  const env = { ...process.env, QMESH_DATA_DIR: node.dataDir };
  const { stdout: exported } = await promisify(execFile)(binary(), ["workflow", "export", Subscription.name, run.id], { env });
  const count = await node.replayRuns(Subscription, subscription, exported);
  assert.equal(count, 1);
});

test("a sold-out article is found, and purchasing learns of it", async () => {
  async function reserve(sku: string, count: number) {
    try {
      await client(Warehouse, { key: sku }).reserve({ count });
      return "reserved";
    } catch (error) {
      if (hasErrorData(error, Warehouse, "reserve")) return `only ${error.data.left} left`;
      throw error;
    }
  }
  assert.equal(await reserve("pear", 11), "only 10 left");
  assert.equal(await reserve("pear", 10), "reserved");

  const skus = [];
  for await (const sku of find(Warehouse, "soldOut", true)) skus.push(sku);
  assert.deepEqual(skus, ["pear"]);

  const request = await new Promise((resolve, reject) => consume("purchasing", (message) => resolve(message.json())).catch(reject));
  assert.deepEqual(request, { sku: "pear" });
});
