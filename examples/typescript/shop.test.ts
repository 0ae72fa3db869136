// Tests the shop against a real node.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { client, Failure, map, serve, ServiceError } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { Cart, Prices, Stock } from "./contracts.js";
import { Basket, Shelf } from "./entities.js";
import { bill, onPayment, startBilling } from "./messages.js";
import { PriceList } from "./prices.js";

const node = await testNode();
after(() => node.close());

await serve(Prices, PriceList);
await serve(Stock, Shelf);
await serve(Cart, Basket);

test("a cart expires", async () => {
  const cart = client(Cart, { key: "ada" });
  assert.equal(await cart.add({ sku: "pear" }), 120);
  await node.runReminder(Cart, "ada", "expire");
  assert.equal(await cart.total(), 0);
});

test("an unknown article has no price", async () => {
  async function price(sku: string) {
    try {
      return await client(Prices).quote({ sku }, { timeout: 2000 });
    } catch (error) {
      if (error instanceof ServiceError && error.code === "NOT_FOUND") return "not for sale";
      if (error instanceof Failure && error.outcome !== "unknown") return "try again";
      throw error;
    }
  }
  assert.equal(await price("fig"), "not for sale");
});

test("prices stream in and out", async () => {
  const skus = [];
  await client(Prices).update({}, [{ sku: "plum", cents: 80 }]);
  for await (const { sku } of client(Prices).list()) skus.push(sku);
  assert.deepEqual(skus, ["pear", "plum"]);
});

test("a client needs no contract", async () => {
  const cents = await client("shop.Prices").quote({ sku: "pear" });
  assert.equal(cents, 120);
});

test("an invoice is counted and announced", async () => {
  let notify: (customer: string) => void;
  const paid = new Promise((resolve) => (notify = resolve));
  await onPayment((customer) => notify(customer));
  await startBilling();
  await bill("order-1", "ada", 120);
  assert.equal(await paid, "ada");
  assert.equal((await map("revenue").get("ada"))?.value, 120);
});
