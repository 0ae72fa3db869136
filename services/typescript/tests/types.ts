// What tsc must reject. This file is compiled, and never run.

import { afterCommit, client, contract, Entity, serve } from "@qmesh/node";
import { z } from "zod";

const Cart = contract("shop.Cart", {
  add: { input: z.object({ sku: z.string(), count: z.int().default(1) }), output: z.int32() },
  items: { download: z.string(), reads: true },
});
const cart = client(Cart);
const items = () => ["pear"];
const State = z.object({ cents: z.int32().default(0) });

export const cents: number = await cart.add({ sku: "pear" });
// @ts-expect-error A wrong type.
await cart.add({ sku: 1 });
// @ts-expect-error A missing argument.
await cart.add();
// @ts-expect-error An unknown argument.
await cart.add({ sku: "pear", colour: "green" });
// @ts-expect-error An unknown method.
await cart.remove();
// @ts-expect-error An unknown option.
await cart.add({ sku: "pear" }, { timeoutMs: 1 });
// @ts-expect-error A wrong result.
export const text: string = await cart.add({ sku: "pear" });

afterCommit(cart.add, { sku: "pear" });
// @ts-expect-error A wrong type.
afterCommit(cart.add, { sku: 1 });
// @ts-expect-error Missing arguments.
afterCommit(cart.add);
// @ts-expect-error A stream.
afterCommit(cart.items);

await serve(Cart, { add: ({ sku, count }) => sku.length * count, items });
// @ts-expect-error A missing method.
await serve(Cart, { items });
// @ts-expect-error A wrong result.
await serve(Cart, { add: () => "1", items });

class Narrow {
  items = items;
  add({ colour }: { sku: string; count: number; colour: string }) {
    return colour.length;
  }
}
// @ts-expect-error A parameter that callers do not send.
await serve(Cart, Narrow);

class Incomplete extends Entity(State) {
  items = items;
}
// @ts-expect-error A missing method.
await serve(Cart, Incomplete);

class Forgetful extends Entity(State, { reminders: ["expire"] }) {
  items = items;
  add() {
    // @ts-expect-error An unknown field.
    this.state.euros = 1;
    return this.state.cents;
  }
}
// @ts-expect-error A missing reminder.
await serve(Cart, Forgetful);
