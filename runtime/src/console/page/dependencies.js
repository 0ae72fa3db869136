// Which service calls which: the calls that run now, and those in the traces that nodes retain.

import { get, unlessUnanswered } from "./ask.js";

/** @import { Calls } from "./answers.d.ts" */
/** @import { Traffic } from "./traffic.js" */
/**
 * `from` is a service, a consumer of messages, `client/NAME`, or `node/NAME` for calls from outside a handler.
 * `loads` has the current calls between each pair of nodes.
 * @typedef {{ from: string, to: string, loads: Calls[] }} Dependency
 */

/** The nodes read all their traces for an answer, so they are asked less often than for rates. */
const PAUSE_MS = 5000;
/** How long a dependency is shown after it was last seen. */
const SHOWN_MS = 3_600_000;

export class Dependencies {
  /** @type {Map<string, { from: string, to: string, at: number }>} */
  #seen = new Map();
  #asked = -Infinity;

  /** @param {AbortSignal} signal */
  async refresh(signal) {
    if (performance.now() - this.#asked < PAUSE_MS) return;
    const answers = await get("everywhere", { everywhere: { query: "dependencies" } }, signal).catch(unlessUnanswered);
    this.#asked = performance.now();
    for (const [from, to] of Object.values(answers ?? {}).flatMap((answer) => answer.dependencies ?? [])) this.#see(from, to);
  }

  /**
   * @param {Traffic} traffic
   * @returns {Dependency[]}
   */
  list(traffic) {
    const edges = traffic.edges.filter(({ service, rate }) => service && rate > 0);
    const live = Map.groupBy(edges, ({ from, from_node: node, service }) => keyOf(from || `node/${node}`, service));
    for (const { from, service } of edges) if (from) this.#see(from, service);
    for (const [key, { at }] of this.#seen) if (performance.now() - at > SHOWN_MS) this.#seen.delete(key);
    /** @type {Map<string, { from: string, to: string }>} */
    const all = new Map(this.#seen);
    const called = new Set([...all.values()].map(({ to }) => to));
    // A node does not know which handler of a worker process makes a call. It stands in until a trace tells.
    for (const { from_node: node, service: to } of edges) if (!called.has(to)) all.set(keyOf(`node/${node}`, to), { from: `node/${node}`, to });
    const sorted = [...all].sort(([one], [other]) => one.localeCompare(other));
    return sorted.map(([key, { from, to }]) => ({ from, to, loads: live.get(key) ?? [] }));
  }

  /**
   * @param {string} from
   * @param {string} to
   */
  #see(from, to) {
    this.#seen.set(keyOf(from, to), { from, to, at: performance.now() });
  }
}

/**
 * @param {string} from
 * @param {string} to
 */
function keyOf(from, to) {
  return `${from}\n${to}`;
}
