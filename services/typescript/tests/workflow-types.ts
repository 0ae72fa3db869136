// What tsc must infer and reject in workflows. This file is compiled, and never run.

import { client, contract, Entity, type Flow, serve, workflow } from "@qmesh/node";
import { z } from "zod";

const Stock = contract("shop.Stock", { take: { input: z.object({ count: z.int32() }), output: z.int32() } });
const Order = workflow("orders.Order", { input: z.object({ sku: z.string() }), output: z.int32(), signals: { ok: z.boolean(), now: z.null() } });
const pause = (flow: Flow) => flow.sleep("pause", 1);

await serve(Order, async (flow, { sku }) => {
  await pause(flow);
  const nothing: null = await flow.step("a", async () => {});
  const big: bigint = await flow.step("b", () => 1n, { result: z.int64() });
  const isOk: boolean = await flow.signal("ok");
  // @ts-expect-error A result that does not fit its schema.
  await flow.step("c", () => "1", { result: z.int32() });
  // @ts-expect-error An unknown signal.
  await flow.signal("other");
  // @ts-expect-error A wrong argument.
  await flow.call("d", client(Stock).take, { count: "1" });
  // @ts-expect-error A missing input.
  await flow.child("e", Order);
  // @ts-expect-error No progress is declared.
  flow.setProgress(1);
  return nothing ?? (isOk && big ? flow.restart({ sku }) : flow.call("f", client(Stock).take, { count: 1 }));
});
// @ts-expect-error A wrong output.
await serve(Order, async () => "1");
// @ts-expect-error A schedule without an input.
await serve(Order, () => 1, { schedules: { daily: { cron: "0 9 * * *" } } });

const run = await Order.start("a", { sku: "pear" });
export const output: number = await run.result();
await run.signal("now");
// @ts-expect-error A missing value.
await run.signal("ok");
// @ts-expect-error A wrong input.
await Order.start("a", { sku: 1 });

class Shelf extends Entity(z.object({}), { schedules: { reset: { cron: "0 3 * * *" } } }) {
  take = () => 1;
}
// @ts-expect-error A schedule without its method.
await serve(Stock, Shelf);
