// Two durable entities: a cart for each customer, and the stock of each article.

import { afterCommit, client, deleteEntity, Entity, remind } from "@qmesh/node";
import { z } from "zod";

import { Prices, Stock } from "./contracts.js";

const HOUR = 3_600_000;

export class Basket extends Entity(z.object({ cents: z.int32().default(0) }), { reminders: ["expire"] }) {
  async add({ sku }: { sku: string }) {
    this.state.cents += await client(Prices).quote({ sku });
    afterCommit(client(Stock, { key: sku }).reserve, { count: 1 });
    remind(this.expire, HOUR);
    return this.state.cents;
  }

  total() {
    return this.state.cents;
  }

  expire() {
    deleteEntity();
  }
}

export class Shelf extends Entity(z.object({ reserved: z.int32().default(0) }), {
  version: 2,
  migrations: { 1: (old: { taken: number }) => ({ reserved: old.taken }) },
}) {
  reserve({ count }: { count: number }) {
    this.state.reserved += count;
  }

  reserved() {
    return this.state.reserved;
  }
}
