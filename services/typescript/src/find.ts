// Finds entities and runs by an index.

import type { Target } from "./call.js";
import { type CallOptions, checkKeys } from "./options.js";
import { HOST } from "./protocol.js";
import { call } from "./worker.js";

const FIND: Target = { service: HOST, method: "find", download: false };
const PAGE_KEYS_MAX = 1000;

export interface FindOptions extends Pick<CallOptions, "signal"> {
  /** Starts after this key, such as the last one of an earlier page. */
  after?: string;
}

/** Keys in byte order. Each page is a snapshot of its own. */
export interface Keys extends AsyncIterable<string> {
  /** Returns the next keys, at most 1,000. Fewer than `limit` mean that there are no more. */
  page(limit: number): Promise<string[]>;
}

/** Returns the keys of the entities, or the ids of the runs, that have this value in an index. */
export function find(
  service: { readonly name: string } | string,
  index: string,
  value: string | number | bigint | boolean,
  options: FindOptions = {},
): Keys {
  checkKeys(options, ["after", "signal"]);
  if (!["string", "bigint", "boolean"].includes(typeof value) && !Number.isSafeInteger(value)) {
    throw new TypeError(`the value for the index ${index} must be a string, an integer or a boolean`);
  }
  const query = { service: typeof service === "string" ? service : service.name, index, value };
  let { after } = options;

  async function page(limit: number): Promise<string[]> {
    if (!Number.isInteger(limit) || limit < 1 || limit > PAGE_KEYS_MAX) throw new TypeError(`a page has 1 to ${PAGE_KEYS_MAX} keys`);
    const keys = (await call(FIND, { ...query, limit, after }, undefined, { signal: options.signal }).answer) as string[];
    after = keys.at(-1) ?? after;
    return keys;
  }

  return {
    page,
    async *[Symbol.asyncIterator]() {
      for (;;) {
        const keys = await page(PAGE_KEYS_MAX);
        yield* keys;
        if (keys.length < PAGE_KEYS_MAX) return;
      }
    },
  };
}
