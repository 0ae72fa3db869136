// The base class of durable entities.

import type { Input, Output, Schema } from "./schema.js";

export interface EntityOptions<S extends Schema, R extends string> {
  /** The state of a new entity. The default is `{}`, which the schema completes with its defaults. */
  initial?: () => Input<S>;
  /** The version of the state's schema. The default is 1. */
  version?: number;
  /** For each older version, a function that returns the state in the current one. */
  migrations?: Readonly<Record<number, (old: never) => Input<S>>>;
  /** The methods that `remind` may name. Each gets the part of the reminder's name after a `/`. */
  reminders?: readonly R[];
}

export interface Definition<R extends string = string> extends EntityOptions<Schema, R> {
  schema: Schema;
  version: number;
}

export interface EntityClass<State, R extends string> {
  new (state: State): {
    /** The durable state. A method without `reads` commits it when it returns, or throws a `StatusError`. */
    state: State;
  };
  readonly entityDefinition: Definition<R>;
}

/** Returns the base class of an entity. Each call gets a new instance, so only `state` lasts. */
export function Entity<S extends Schema, const R extends string = never>(
  schema: S,
  options: EntityOptions<S, R> = {},
): EntityClass<Output<S>, R> {
  if (!schema?.["~standard"]?.jsonSchema) throw new TypeError("the state's schema must implement Standard JSON Schema");
  const { version = 1, migrations = {} } = options;
  if (!Number.isInteger(version) || version < 1) throw new TypeError("version must be a positive integer");
  for (const from of Object.keys(migrations).map(Number)) {
    if (!(from < version)) throw new TypeError(`the migration from ${from} is not from a version before ${version}`);
  }
  return class {
    static readonly entityDefinition = { ...options, schema, version };

    constructor(public state: Output<S>) {}
  };
}
