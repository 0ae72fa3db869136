// The traffic of the mesh, shared by all pages: the current rates, and their history over the last two
// minutes.

import { rates } from "./ask.js";

/** @import { Calls, Deadlock, EndpointRow, MeshRates, NodeRow, ServiceRow, SessionLoad } from "./answers.d.ts" */

/** Length of the rate history, with one sample per refresh. */
const HISTORY = 120;
/** @type {Calls} */
const NO_CALLS = { rate: 0, rate_text: "0", errors: 0, errors_text: "0%", p50_us: null, p99_us: null, in_flight: 0 };

export class Traffic {
  /** The nodes without rates, with the reasons. @type {Map<string, string>} */
  silent = new Map();
  /** @type {MeshRates | null} */
  #rates = null;
  /** By service; "" is the whole mesh. @type {Map<string, number[]>} */
  #histories = new Map();

  /** @param {(service: string) => boolean} hasFinding */
  constructor(hasFinding) {
    this.hasFinding = hasFinding;
  }

  /** @param {AbortSignal} signal */
  async refresh(signal) {
    this.#rates = await rates(signal);
    this.silent = new Map(this.nodes.flatMap(({ node, silent }) => (silent ? [[node, silent]] : [])));
    const now = new Map([["", this.#rates.calls.rate]]);
    for (const { service, called } of this.#rates.services) now.set(service, called.rate);
    for (const service of this.#histories.keys()) if (!now.has(service)) now.set(service, 0);
    for (const [service, rate] of now) {
      this.#histories.set(service, [...this.history(service), rate].slice(-HISTORY));
    }
  }

  forget() {
    this.#rates = null;
    this.#histories.clear();
  }

  /** Whether there are rates yet. Nodes measure only while they are being queried. */
  get isKnown() {
    return (this.#rates?.seconds ?? 0) > 0;
  }

  /**
   * The rates of a service, or of the whole mesh.
   * @param {string} service
   */
  history(service = "") {
    return this.#histories.get(service) ?? [];
  }

  /** All calls, as callers see them; null while there are no rates. */
  get calls() {
    return this.known(this.#rates?.calls);
  }

  /**
   * The given calls, or none where there were no calls; null while there are no rates.
   * @param {Calls | undefined} calls
   */
  known(calls) {
    return this.isKnown ? calls ?? NO_CALLS : null;
  }

  /** @returns {NodeRow[]} */
  get nodes() {
    return this.#rates?.nodes ?? [];
  }

  /** @param {string} name */
  node(name) {
    return this.nodes.find(({ node }) => node === name);
  }

  /** @param {string} name @returns {ServiceRow | undefined} */
  service(name) {
    return this.#rates?.services.find(({ service }) => service === name);
  }

  /**
   * Whether a service is one of qmesh's own, and needs no attention.
   * @param {string} name
   */
  isFoldable(name) {
    return (this.#rates?.foldable.includes(name) ?? false) && !this.hasFinding(name);
  }

  /** The calls between services. */
  get edges() {
    return this.#rates?.edges ?? [];
  }

  /** The calls between nodes. */
  get pairs() {
    return this.#rates?.pairs ?? [];
  }

  /** @returns {Deadlock[]} */
  get deadlocks() {
    return this.#rates?.deadlocks ?? [];
  }

  /**
   * The services of a node, with their queues.
   * @param {string} node
   * @returns {EndpointRow[]}
   */
  endpointsOf(node) {
    return (this.#rates?.services ?? []).flatMap(({ endpoints }) => endpoints.filter((endpoint) => endpoint.node === node));
  }

  /** All sessions, deduplicated because both ends report them. */
  get sessions() {
    /** @type {Map<string, SessionLoad & { node: string }>} */
    const pairs = new Map();
    for (const { node, sessions } of this.nodes) {
      for (const session of sessions) {
        const key = [node, session.peer].sort().join("\n");
        const known = pairs.get(key);
        if (!known || (session.round_trip_us ?? Infinity) < (known.round_trip_us ?? Infinity)) pairs.set(key, { node, ...session });
      }
    }
    return [...pairs.values()];
  }

  /** Calls that handlers wait for, with the node of the handler. */
  get waiting() {
    return this.nodes.flatMap(({ node, waiting }) => waiting.map((wait) => ({ at: node, ...wait })));
  }
}
