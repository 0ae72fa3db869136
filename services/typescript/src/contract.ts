// Contracts, and the types of their clients and implementations.

import { snakeCase } from "./names.js";
import type { CallOptions } from "./options.js";
import type { Input, Output, Schema } from "./schema.js";

export interface Method {
  readonly docs?: string;
  /** An object schema, with a field for each parameter. */
  readonly input?: Schema<object, unknown>;
  /** An item of the stream that the method takes. */
  readonly upload?: Schema;
  /** The result. */
  readonly output?: Schema;
  /** An item of the stream that the method returns, in place of a result. */
  readonly download?: Schema;
  /** The `data` that a `StatusError` of the method may have. */
  readonly errorData?: Schema;
  /** The method changes nothing. An entity runs such methods concurrently, and GraphQL makes them queries. */
  readonly reads?: boolean;
  /** A call that may already have run can be retried. */
  readonly idempotent?: boolean;
  /** The caller does not wait for the handler. */
  readonly oneWay?: boolean;
}

export type Methods = Readonly<Record<string, Method>>;

export interface Contract<M extends Methods = Methods> {
  readonly name: string;
  readonly docs: string;
  readonly methods: M;
}

type Awaitable<T> = T | PromiseLike<T>;
type Items<T> = AsyncIterable<T> | Iterable<T>;
type Sent<M> = M extends { input: infer S extends Schema } ? Input<S> : Record<string, never>;
type Received<M> = M extends { input: infer S extends Schema } ? Output<S> : Record<string, never>;

type Answer<M> = M extends { download: infer S extends Schema }
  ? AsyncIterable<Output<S>>
  : Promise<M extends { output: infer S extends Schema } ? Output<S> : void>;

type Result<M> = Awaitable<
  M extends { download: infer S extends Schema } ? Items<Input<S>> : M extends { output: infer S extends Schema } ? Input<S> : unknown
>;

type Stub<M> = M extends { upload: infer S extends Schema }
  ? (args: Sent<M>, items: Items<Input<S>>, options?: CallOptions) => Answer<M>
  : {} extends Sent<M>
    ? (args?: Sent<M>, options?: CallOptions) => Answer<M>
    : (args: Sent<M>, options?: CallOptions) => Answer<M>;

type Handler<M> = M extends { upload: infer S extends Schema }
  ? (args: Received<M>, items: AsyncIterable<Output<S>>) => Result<M>
  : (args: Received<M>) => Result<M>;

/** The client of a contract: `Client<typeof Cart>`. */
export type Client<C extends Contract> = { readonly [K in keyof C["methods"]]: Stub<C["methods"][K]> };

/** What serves a contract: `class Basket implements Implementation<typeof Cart>`. */
export type Implementation<C extends Contract> = { [K in keyof C["methods"]]: Handler<C["methods"][K]> };

/** The arguments that a handler gets: `add({ sku }: Arguments<typeof Cart, "add">)`. */
export type Arguments<C extends Contract, K extends keyof C["methods"]> = Received<C["methods"][K]>;

const SCHEMAS = ["input", "upload", "output", "download", "errorData"] as const;
const KEYS: readonly string[] = [...SCHEMAS, "docs", "reads", "idempotent", "oneWay"];

/** Declares a service's name, such as `shop.Cart`, and its methods. The mesh spells their names in snake case. */
export function contract<const M extends Methods>(name: string, methods: M, options: { docs?: string } = {}): Contract<M> {
  if (typeof name !== "string" || !name) throw new TypeError('name the service, as in contract("shop.Cart", { … })');
  const spellings = new Set<string>();
  for (const [key, method] of Object.entries(methods)) {
    const fault = spellings.has(snakeCase(key)) ? `another method is also spelled ${snakeCase(key)}` : faultOf(key, method);
    if (fault) throw new TypeError(`${name}/${key}: ${fault}`);
    spellings.add(snakeCase(key));
  }
  return Object.freeze({ name, docs: options.docs ?? "", methods });
}

function faultOf(name: string, method: Method): string | undefined {
  if (name === "then") return "this name would make a client look like a promise";
  const unknown = Object.keys(method).find((key) => !KEYS.includes(key));
  if (unknown) return `${unknown} is none of ${KEYS.join(", ")}`;
  const invalid = SCHEMAS.find((key) => method[key] && !method[key]["~standard"]?.jsonSchema);
  if (invalid) return `${invalid} must implement Standard Schema and Standard JSON Schema, as zod does since 4.2`;
  if (method.output && method.download) return "a method has either output or download";
  if (method.oneWay && (method.output || method.download || method.upload)) return "a one-way method has no result and no stream";
  if (method.errorData && (method.oneWay || method.download)) return "the errors of a one-way method or of a stream have no data: remove errorData";
  return undefined;
}
