// The types of a workflow's values, for tsc and for the host.

import { Definitions } from "../definitions.js";
import type { Side } from "../layout.js";
import type { Input, Output, Schema } from "../schema.js";

/** The schemas of a workflow. JSON must be able to represent their values. */
export interface WorkflowTypes {
  readonly input?: Schema;
  readonly output?: Schema;
  /** The value of each signal, by its name. Use `z.null()` for a signal without one. */
  readonly signals?: Readonly<Record<string, Schema>>;
  readonly progress?: Schema;
}

/** What a program passes for the schema at `K`, and what it gets. Both are `None` without a schema. */
export type Passed<T, K extends PropertyKey, None = void> = T extends Record<K, infer S extends Schema> ? Input<S> : None;
export type Gotten<T, K extends PropertyKey, None = void> = T extends Record<K, infer S extends Schema> ? Output<S> : None;

export type Signals<T> = T extends { signals: infer S } ? S : Record<never, never>;
export type SignalName<T> = keyof Signals<T> & string;

/** A value and its options as parameters. The value may be left out if it can be null, or has no schema. */
export type WithOptions<Value, Options> = null extends Value
  ? [value?: Value, options?: Options]
  : void extends Value
    ? [value?: Value, options?: Options]
    : [value: Value, options?: Options];

export const NO_VALUE = { type: "null" };

const NO_TYPE = JSON.stringify({ schema: NO_VALUE, definitions: {} });
const ANY_TYPE = JSON.stringify({ schema: {}, definitions: {} });
const texts = { input: new WeakMap<Schema, string>(), output: new WeakMap<Schema, string>() };

/** Returns what the protocol calls a type. Throws if that side of the schema has no description. */
export function typeOf(schema: Schema | undefined, side: Side): string {
  if (!schema) return NO_TYPE;
  let text = texts[side].get(schema);
  if (text === undefined) {
    const definitions = new Definitions();
    text = JSON.stringify({ schema: definitions.add(schema, side, "Value"), definitions: definitions.all });
    texts[side].set(schema, text);
  }
  return text;
}

/** Returns the type with which a caller reads an output. One that declares none ignores whatever the run returns. */
export function outputType(schema: Schema | undefined): string {
  return schema ? typeOf(schema, "output") : ANY_TYPE;
}

export function signalSchema({ signals = {} }: WorkflowTypes, name: string): Schema {
  if (Object.hasOwn(signals, name)) return signals[name];
  throw new TypeError(`${name} is no signal: declare it, as in workflow(name, { signals: { ${name}: z.string() } })`);
}

export function progressSchema({ progress }: WorkflowTypes): Schema {
  if (progress) return progress;
  throw new TypeError("the workflow has no progress: declare it, as in workflow(name, { progress: z.string() })");
}

export function checkSchema(name: string, schema: Schema): void {
  if (schema?.["~standard"]?.jsonSchema) return;
  throw new TypeError(`${name} must implement Standard Schema and Standard JSON Schema, as zod does since 4.2`);
}
