// One turn of a durable entity: from the stored state to the commit.

import { Buffer } from "node:buffer";

import type { Definition } from "./entity.js";
import { Fault } from "./invocation.js";
import { validate } from "./schema.js";
import { encode, type Encoded } from "./writer.js";

type Class = new (state: any) => { state: unknown };

const unreadable = (issues: string) => new Fault("not_executed", "incompatible", `the stored state is invalid: ${issues}`);
const unwritable = (issues: string) => new Fault("unknown", "bad_reply", `the new state is invalid: ${issues}`);

export class Turn {
  reminders: Map<string, number | null> | undefined;
  outbox: Encoded[] | undefined;
  isDeleted = false;

  /** `stored` is the state that needs no write. */
  constructor(
    readonly definition: Definition,
    readonly entity: { state: unknown },
    public writes: boolean,
    private readonly stored: Encoded | undefined,
  ) {}

  /** Returns the commit, and rejects further effects. */
  finish(): object | undefined | Promise<object> {
    if (!this.writes) return undefined;
    this.writes = false;
    if (this.isDeleted) return this.#commit(undefined);
    const state = validate(this.definition.schema, this.entity.state, unwritable);
    return state instanceof Promise ? state.then((valid) => this.#commit(encode(valid))) : this.#commit(encode(state));
  }

  #commit(state: Encoded | undefined): object {
    const isUnchanged = state && this.stored && Buffer.compare(state.bytes, this.stored.bytes) === 0;
    return {
      state: isUnchanged ? undefined : state,
      reminders: this.reminders && [...this.reminders],
      outbox: this.outbox,
      delete: this.isDeleted || undefined,
    };
  }
}

/** Returns the function that begins a turn. Throws if the class has no valid initial state. */
export async function turnsOf(name: string, Class: Class, definition: Definition) {
  const { schema, version, initial = () => ({}) } = definition;
  const noInitial = (issues: string) => new TypeError(`${name} has no initial state; add defaults, or the option initial: ${issues}`);
  const empty = encode(await validate(schema, initial(), noInitial));

  return (stored: [number, unknown] | null, writes: boolean): Turn | Promise<Turn> => {
    const begin = (state: unknown) => {
      // Defaults may share objects between entities.
      if (!stored || stored[0] !== version) state = structuredClone(state);
      const unchanged = !stored ? empty : writes && stored[0] === version ? encode(state) : undefined;
      return new Turn(definition, new Class(state), writes, unchanged);
    };
    const state = validate(schema, stored ? migrate(definition, stored[0], stored[1]) : initial(), unreadable);
    return state instanceof Promise ? state.then(begin) : begin(state);
  };
}

function migrate({ version, migrations }: Definition, from: number, state: unknown): unknown {
  if (from === version) return state;
  const migration = migrations?.[from];
  if (!migration) throw unreadable(`it has version ${from}, and this worker has no migration to version ${version}`);
  try {
    return migration(state as never);
  } catch (cause) {
    throw new Fault("not_executed", "incompatible", `the migration from version ${from} failed`, { cause });
  }
}
