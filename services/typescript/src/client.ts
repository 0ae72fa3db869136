// Clients: objects whose methods make calls.

import type { Target } from "./call.js";
import type { Client, Contract } from "./contract.js";
import { snakeCase } from "./names.js";
import type { CallOptions } from "./options.js";
import { isItems, type Items } from "./streams.js";
import { call } from "./worker.js";

/** A client without types. Await a method's result, or iterate over it if the method returns a stream. */
export type Untyped = Record<string, (args?: object, ...itemsAndOptions: any[]) => Promise<any> & AsyncIterable<any>>;

/** An interface of `qmesh contract show --as ts`, with this package's call options. */
export type Generated<T> = {
  readonly [K in keyof T]: T[K] extends (...parameters: infer P) => infer R
    ? Required<P>["length"] extends 3
      ? (args: P[0], items: P[1], options?: CallOptions) => R
      : undefined extends P[0]
        ? (args?: P[0], options?: CallOptions) => R
        : (args: P[0], options?: CallOptions) => R
    : never;
};

const BINDING = Symbol("qmesh.binding");

/** What a client's method calls. */
export interface Binding {
  target: Target;
  defaults: CallOptions | undefined;
}

type Stub = ((args?: unknown, second?: unknown, third?: CallOptions) => unknown) & { [BINDING]?: Binding };

const targets = new WeakMap<Contract, [string, Target][]>();

/**
 * Creates a client, whose `options` apply to all of its calls. A method takes its arguments as one object, then its
 * stream if it has one, and then options.
 */
export function client<C extends Contract>(contract: C, options?: CallOptions): Client<C>;
/** Creates a client for any service of the mesh. `qmesh contract show SERVICE --as ts` generates the type `T`. */
export function client<T extends object = never>(service: string, options?: CallOptions): [T] extends [never] ? Untyped : Generated<T>;
export function client(contract: Contract | string, options?: CallOptions): object {
  if (typeof contract === "string" && contract) return untyped(contract, options);
  if (typeof contract === "string" || !contract?.methods) throw new TypeError('pass a contract, or a name such as "shop.Cart"');
  const stubs: Record<string, Stub> = {};
  for (const [name, target] of targetsOf(contract)) stubs[name] = stub(target, options);
  return stubs;
}

/** Returns what a client's method calls, for a call that the node stores and makes later. `example` shows the right use. */
export function storableBinding(method: unknown, example: string): Binding {
  const binding = (method as Stub | undefined)?.[BINDING];
  if (!binding || binding.target.download === true || binding.target.oneWay) {
    throw new TypeError(`pass a client's method that answers and has no streams, as in ${example}`);
  }
  return binding;
}

/** Adds a call's options to its client's. */
export function merge(defaults: CallOptions | undefined, options: CallOptions | undefined): CallOptions | undefined {
  if (!defaults || !options) return options ?? defaults;
  const merged: CallOptions = { ...defaults, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) };
  if (defaults.metadata && options.metadata) merged.metadata = { ...defaults.metadata, ...options.metadata };
  return merged;
}

function targetsOf(contract: Contract): [string, Target][] {
  let found = targets.get(contract);
  if (!found) {
    found = Object.entries(contract.methods).map(([name, { input, output, download, oneWay, errorData }]) => [
      name,
      {
        service: contract.name,
        method: snakeCase(name),
        download: Boolean(download),
        input,
        schema: output ?? download,
        isVoid: !output,
        oneWay: Boolean(oneWay),
        errorData,
      },
    ]);
    targets.set(contract, found);
  }
  return found;
}

function untyped(service: string, options: CallOptions | undefined): object {
  return new Proxy({}, {
    get(plain, method) {
      // JavaScript looks these up when it awaits or prints an object.
      if (typeof method === "symbol" || method === "then" || method === "toJSON") return Reflect.get(plain, method);
      return stub({ service, method, download: "any" }, options);
    },
  });
}

function stub(target: Target, defaults: CallOptions | undefined): Stub {
  const method: Stub = (args = {}, second, third) => {
    const items = isItems(second) ? (second as Items<unknown>) : undefined;
    const started = call(target, args, items, merge(defaults, items ? third : (second as CallOptions | undefined)));
    if (target.download === "any") return Object.assign(started.answer, { [Symbol.asyncIterator]: () => started.stream });
    return target.download ? started.stream : started.answer;
  };
  method[BINDING] = { target, defaults };
  return method;
}
