// The service of docs/start/typescript.md.

import { contract, Entity, serve } from "@qmesh/node";
import { z } from "zod";

const Cart = contract("shop.Cart", {
  addItem: { input: z.object({ name: z.string(), cents: z.int32() }), output: z.int32() },
  total: { output: z.int32(), reads: true },
});

const State = z.object({ items: z.array(z.object({ name: z.string(), cents: z.int32() })).default([]) });

class Basket extends Entity(State) {
  addItem(item: { name: string; cents: number }) {
    return this.state.items.push(item);
  }

  total() {
    return this.state.items.reduce((sum, item) => sum + item.cents, 0);
  }
}

await serve(Cart, Basket);
console.log("serving shop.Cart");
