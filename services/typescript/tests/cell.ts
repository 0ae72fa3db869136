// An entity whose state a test sets and sees without passing it through a call.

import { client, contract, Entity, type EntityOptions, type Schema, serve } from "@qmesh/node";
import { z } from "zod";

const hundredfold = (value: number) => value * 100;
/** Schemas that change a number each time. */
export const GROWING = [
  z.number().transform(hundredfold).pipe(z.number()),
  z.codec(z.number(), z.number(), { decode: hundredfold, encode: (value) => value / 100 }),
  z.preprocess((value) => hundredfold(value as number), z.number()),
  z.number().overwrite(hundredfold),
  z.number().transform(async (value) => hundredfold(value)).pipe(z.number()),
];

let names = 0;

export function uniqueName(): string {
  return `test.Service${++names}`;
}

export async function cell(schema: Schema, options: EntityOptions<Schema, never> = {}, name = uniqueName()) {
  const Cell = contract(name, { turn: {} });
  let next: unknown;
  let seen: unknown;
  class Holder extends Entity(schema, options) {
    turn() {
      seen = structuredClone(this.state);
      this.state = next ?? this.state;
    }
  }
  const served = await serve(Cell, Holder);
  /** Sets the state, if there is one, and returns the state that the turn began with. */
  async function turn(state?: unknown): Promise<any> {
    next = state;
    await client(Cell, { key: "k" }).turn();
    return seen;
  }
  return { name, turn, close: () => served.close() };
}

/** Stores a state in version 1, and serves version 2. */
export async function migrated(before: Schema, state: object, now: Schema, migration: (old: any) => unknown) {
  const first = await cell(before);
  await first.turn(state);
  await first.close();
  return cell(now, { version: 2, migrations: { 1: migration } }, first.name);
}
