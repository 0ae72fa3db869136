// An order as a workflow, and a subscription that orders every month.

import { client, type Flow, type FunctionOf, PermanentError, workflow } from "@qmesh/node";
import { z } from "zod";

import { Warehouse } from "./warehouse.js";

export const DAY = 86_400_000;

const Basket = z.object({ customer: z.string(), skus: z.array(z.string()), cents: z.int32() });

export const Order = workflow("orders.Order", { input: Basket, output: z.string(), signals: { approved: z.boolean() } });

export const order: FunctionOf<typeof Order> = async (flow, { customer, skus, cents }) => {
  flow.setAttribute("customer", customer);
  await Promise.all(skus.map((sku) => reserve(flow, sku)));

  if (cents > 10_000 && !(await flow.signal("approved", { within: 3 * DAY }))) {
    throw new PermanentError("the order was rejected");
  }

  flow.undoStep("refund", () => refund(flow.id));
  return flow.step("charge", ({ id }) => charge(id, flow.id, cents), { attempts: 5, arguments: cents });
};

async function reserve(flow: Flow, sku: string) {
  const article = client(Warehouse, { key: sku });
  await flow.call("reserve", article.reserve, { count: 1 });
  flow.undo("release", article.release, { count: 1 });
}

export const Subscription = workflow("orders.Subscription", { input: Basket, progress: z.string(), signals: { now: z.null() } });

export const subscription: FunctionOf<typeof Subscription> = async (flow, basket) => {
  while (!flow.isLong()) {
    flow.setProgress(await flow.child("order", Order, basket));
    const waits = [flow.sleep("month", 30 * DAY), flow.signal("now")];
    await Promise.race(waits);
    for (const wait of waits) wait.cancel();
  }
  return flow.restart(basket);
};

/** Stands in for a payment provider. */
const payments = new Map<string, { orderId: string; cents: number }>();

async function charge(idempotencyKey: string, orderId: string, cents: number) {
  payments.set(idempotencyKey, { orderId, cents });
  return `receipt for ${orderId}`;
}

async function refund(orderId: string) {
  for (const [key, payment] of payments) if (payment.orderId === orderId) payments.delete(key);
}
