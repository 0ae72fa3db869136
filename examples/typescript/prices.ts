// A service without durable state.

import { type Arguments, type Implementation, StatusError } from "@qmesh/node";

import type { Prices } from "./contracts.js";

export class PriceList implements Implementation<typeof Prices> {
  #cents = new Map([["pear", 120]]);

  quote({ sku, count }: Arguments<typeof Prices, "quote">) {
    const cents = this.#cents.get(sku);
    if (cents === undefined) throw new StatusError("NOT_FOUND", `no article ${sku}`);
    return cents * count;
  }

  async *list() {
    for (const [sku, cents] of this.#cents) yield { sku, cents };
  }

  async update(_: unknown, prices: AsyncIterable<{ sku: string; cents: number }>) {
    for await (const { sku, cents } of prices) this.#cents.set(sku, cents);
    return this.#cents.size;
  }
}
