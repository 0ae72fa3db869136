// The stock of each article, with an index, a schedule, errors with data, and a message that commits with it.

import { context, contract, Entity, sendAfterCommit, StatusError } from "@qmesh/node";
import { z } from "zod";

const CAPACITY = 10;
const Count = z.object({ count: z.int32().min(1) });

export const Warehouse = contract("shop.Warehouse", {
  reserve: { input: Count, errorData: z.object({ left: z.int32() }) },
  release: { input: Count },
  left: { output: z.int32(), reads: true },
});

const State = z.object({ left: z.int32().default(CAPACITY), isSoldOut: z.boolean().default(false) });

export class Article extends Entity(State, {
  indexes: { soldOut: "isSoldOut" },
  schedules: { restock: { cron: "0 6 * * MON", zone: "Europe/Berlin" } },
}) {
  reserve({ count }: { count: number }) {
    const { left } = this.state;
    if (count > left) throw new StatusError("FAILED_PRECONDITION", "too few are left", { data: { left } });
    this.state = { left: left - count, isSoldOut: count === left };
    if (this.state.isSoldOut) sendAfterCommit("purchasing", { sku: context().key });
  }

  release({ count }: { count: number }) {
    this.state = { left: this.state.left + count, isSoldOut: false };
  }

  left() {
    return this.state.left;
  }

  restock() {
    this.state = { left: CAPACITY, isSoldOut: false };
  }
}
