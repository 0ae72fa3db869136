// Validation by any library that implements Standard Schema and Standard JSON Schema: https://standardschema.dev

import { at } from "./paths.js";

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Result<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

type Converter = (options: { target: "draft-2020-12"; libraryOptions?: Record<string, unknown> }) => Record<string, unknown>;

/** A schema of zod 4.2 or later, or of another library with both standards. */
export interface Schema<In = unknown, Out = In> {
  readonly "~standard": {
    readonly vendor: string;
    readonly validate: (value: unknown) => Result<Out> | Promise<Result<Out>>;
    readonly jsonSchema: { readonly input: Converter; readonly output: Converter };
    readonly types?: { readonly input: In; readonly output: Out } | undefined;
  };
}

/** The type that a schema accepts, in which fields with defaults are optional. */
export type Input<S extends Schema> = NonNullable<S["~standard"]["types"]>["input"];
/** The type that a schema produces. */
export type Output<S extends Schema> = NonNullable<S["~standard"]["types"]>["output"];

/** Maximum issues in a message. */
const ISSUES_MAX = 5;
/** Maximum characters of an issue, which may quote the value. */
const ISSUE_LENGTH_MAX = 300;

/** Makes the error for a value's issues. */
export type Reject = (issues: string) => Error;

/** Returns the valid value, in a promise only if the schema is asynchronous. Otherwise throws what `reject` returns. */
export function validate(schema: Schema, value: unknown, reject: Reject): unknown {
  return andThen(schema["~standard"].validate(value), (result) => unwrap(result, reject));
}

/** Continues at once unless the value is a promise, because promises are expensive with AsyncLocalStorage. */
export function andThen<T, U>(value: T | Promise<T>, next: (value: T) => U | Promise<U>): U | Promise<U> {
  return value instanceof Promise ? value.then(next) : next(value);
}

function unwrap(result: Result<unknown>, reject: Reject): unknown {
  if (!result.issues) return result.value;
  throw reject(result.issues.slice(0, ISSUES_MAX).map(explain).join("; "));
}

function explain({ message, path = [] }: Issue): string {
  const keys = path.map((part) => (typeof part === "object" ? part.key : part));
  return at(keys, message).slice(0, ISSUE_LENGTH_MAX);
}
