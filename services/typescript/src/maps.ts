// Replicated maps, through the service `replica.Maps`.

import { type CallOptions, milliseconds } from "./options.js";
import { call } from "./worker.js";

const SERVICE = "replica.Maps";

export interface Entry<T> {
  key: string;
  value: T;
  /** The revision of the map at which the entry was last written. */
  revision: number;
  expiresAt: Date | undefined;
}

/**
 * An item of a watch. A snapshot is `reset`, a `put` for each entry, and then `current` or `stale`. `stale` means that
 * the node is cut off from the map's owner, or lags behind it.
 */
export type Change<T> =
  | { kind: "reset"; revision: number }
  | ({ kind: "put" } & Entry<T>)
  | { kind: "delete"; key: string; revision: number }
  | { kind: "current" | "stale" };

interface Conditional {
  /** The revision that the key must have, where 0 means absent. */
  ifRevision?: number;
}

interface Expiring {
  /** Milliseconds until the entry expires. */
  ttl?: number;
}

/** A map with JSON values. Reads and writes are linearizable. */
export class ReplicatedMap<T> {
  constructor(readonly name: string) {}

  async get(key: string, options?: CallOptions): Promise<Entry<T> | undefined> {
    const found = await this.#call("get", { key }, options);
    return found ? entry(found) : undefined;
  }

  /** Returns the entry's new revision. */
  async set(key: string, value: T, { ifRevision, ttl, ...options }: Conditional & Expiring & CallOptions = {}): Promise<number> {
    return Number(await this.#call("set", { key, value, if_revision: ifRevision, ttl_ms: milliseconds("ttl", ttl) }, options));
  }

  /** Adds to an integer atomically, and returns the sum. An absent key counts as 0, and only then `ttl` applies. */
  async add(key: string, amount: number, { ttl, ...options }: Expiring & CallOptions = {}): Promise<number> {
    return Number((await this.#call("add", { key, amount, ttl_ms: milliseconds("ttl", ttl) }, options)).value);
  }

  /** Returns whether the key existed. */
  async delete(key: string, { ifRevision, ...options }: Conditional & CallOptions = {}): Promise<boolean> {
    return (await this.#call("delete", { key, if_revision: ifRevision }, options)) !== null;
  }

  /** Lists entries in the order of their keys. It reads them in pages, so a long list is no snapshot. */
  async *entries({ prefix, ...options }: { prefix?: string } & CallOptions = {}): AsyncIterable<Entry<T>> {
    for (let after: string | undefined; ; ) {
      const page = await this.#call("list", { prefix, after }, options);
      yield* page.entries.map(entry);
      if (!page.has_more) return;
      after = page.entries.at(-1).key;
    }
  }

  /** Streams a snapshot, and then every change. */
  async *watch(options?: CallOptions): AsyncIterable<Change<T>> {
    const notices: AsyncIterable<any> = call({ service: SERVICE, method: "watch", download: true }, { name: this.name }, undefined, options).stream;
    for await (const notice of notices) {
      const { kind, key, revision } = notice;
      if (kind === "put") yield { kind, ...entry<T>(notice) };
      else if (kind === "delete") yield { kind, key, revision: Number(revision) };
      else yield kind === "reset" ? { kind, revision: Number(revision) } : { kind };
    }
  }

  #call(method: string, args: object, options: CallOptions | undefined): Promise<any> {
    return call({ service: SERVICE, method, download: false }, { name: this.name, ...args }, undefined, options).answer;
  }
}

/** Returns the map of this name. Its values are not checked against `T`. */
export function map<T = unknown>(name: string): ReplicatedMap<T> {
  return new ReplicatedMap(name);
}

function entry<T>({ key, value = null, revision, expires_ms }: any): Entry<T> {
  return { key, value, revision: Number(revision), expiresAt: expires_ms == null ? undefined : new Date(Number(expires_ms)) };
}
