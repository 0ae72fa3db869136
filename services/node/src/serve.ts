// Serves a contract with an object, a class or an entity class.

import type { Contract, Implementation } from "./contract.js";
import { describe } from "./description.js";
import type { Definition } from "./entity.js";
import type { Handler } from "./invocation.js";
import { snakeCase } from "./names.js";
import { milliseconds } from "./options.js";
import { turnsOf } from "./turn.js";
import { makeOffer, type Served } from "./worker.js";

/** The default limit of each method, which does not count handlers during their nested calls. */
const CONCURRENCY = 256;

export interface ServeOptions {
  /** Maximum calls that this worker handles at once. Further calls wait in the node. The default is 256 for each method. */
  concurrency?: number;
  /** Milliseconds for which a method or reminder may hold its entity. Then it is cancelled, and stores nothing. */
  exclusiveTimeout?: number;
}

/** A class that extends `Entity(…)`, with the methods of the contract and those of its reminders. */
export interface EntityImplementation<C extends Contract, R extends string> {
  new (state: never): Implementation<C> & Record<NoInfer<R>, (suffix: string) => unknown>;
  readonly entityDefinition: Definition<R>;
}

/** Resolves once the node serves the contract. A class that is no entity gets one instance. */
export async function serve<C extends Contract, R extends string = never>(
  contract: C,
  implementation: Implementation<C> | (new () => Implementation<C>) | EntityImplementation<C, R>,
  { concurrency, exclusiveTimeout }: ServeOptions = {},
): Promise<Served> {
  const given: any = implementation;
  const entity: Definition | undefined = given?.entityDefinition;
  const begin = entity && (await turnsOf(contract.name, given, entity));
  // An entity's methods may be fields, which only an instance has.
  const service = begin ? (await begin(null, false)).entity : typeof given === "function" ? new given() : given;
  for (const name of [...Object.keys(contract.methods), ...(entity?.reminders ?? [])]) {
    if (typeof service?.[name] !== "function") throw new TypeError(`the implementation of ${contract.name} lacks the method ${name}`);
  }

  const handlers = Object.entries(contract.methods).map(([name, { input, upload, output, download, reads }]): Handler => {
    if (entity && (upload || download) && !reads) throw new TypeError(`${contract.name}/${name}: an entity's method with a stream needs reads`);
    return { name: snakeCase(name), input, upload, output, download, reads, run: (self, args, items) => (self ?? service)[name](args, items) };
  });
  return makeOffer({
    name: contract.name,
    operation: "serve",
    terms: {
      concurrency: concurrency ?? CONCURRENCY,
      strict: concurrency !== undefined,
      exclusive_timeout_ms: milliseconds("exclusiveTimeout", exclusiveTimeout),
      service: describe(contract, entity),
    },
    handler: (method) => (typeof method === "number" ? handlers[method] : reminder(entity, method)),
    begin,
  });
}

function reminder(entity: Definition | undefined, fullName: string): Handler | undefined {
  const [name] = fullName.split("/");
  const method = entity?.reminders?.find((listed) => snakeCase(listed) === name);
  return method === undefined ? undefined : { name, run: (self: any) => self[method](fullName.slice(name.length + 1)) };
}
