// One turn of a durable entity: from the stored state to the commit.

import { Buffer } from "node:buffer";

import type { Definition } from "./entity.js";
import { Fault } from "./invocation.js";
import { migrate } from "./migration.js";
import { andThen, validate } from "./schema.js";
import { checkReload, validateReceived, validateWhole } from "./stability.js";
import { encode, type Encoded, EncodeError } from "./writer.js";

type Class = new (state: any) => { state: unknown };

const unreadable = (issues: string) => new Fault("not_executed", "incompatible", `the stored state is invalid: ${issues}`);
const unwritable = (issues: string) => new Fault("unknown", "bad_reply", `the new state is invalid: ${issues}`);

export class Turn {
  reminders: Map<string, number | null> | undefined;
  outbox: Encoded[] | undefined;
  messages: Encoded[] | undefined;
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
    const { schema } = this.definition;
    return andThen(validateWhole(schema, this.entity.state, unwritable), (state) => {
      const encoded = encodeState(state);
      if (this.stored && Buffer.compare(encoded.bytes, this.stored.bytes) === 0) return this.#commit(undefined);
      return andThen(checkReload(schema, state, unwritable), () => this.#commit(encoded));
    });
  }

  #commit(state: Encoded | undefined): object {
    return {
      state,
      reminders: this.reminders && [...this.reminders],
      outbox: this.outbox,
      messages: this.messages,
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
    if (stored && stored[0] !== version) return andThen(migrate(definition, ...stored), begin);
    return andThen(stored ? validateReceived(schema, stored[1], unreadable) : validate(schema, initial(), unreadable), begin);
  };
}

function encodeState(state: unknown): Encoded {
  try {
    return encode(state);
  } catch (error) {
    throw error instanceof EncodeError ? unwritable(error.message) : error;
  }
}
