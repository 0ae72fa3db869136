// Replicated maps and presence: local copies that follow a watch. For documents, use y-websocket.

import { client } from "./client.js";
import { defaultConnection } from "./connection.js";
import { QmeshError } from "./error.js";

/** @import { Connection } from "./connection.js" */

/**
 * @template T
 * @typedef {{ value: T, revision: bigint, expiresMs?: number }} Entry
 */

/**
 * @template T
 * @typedef {object} Member
 * @property {string} key The key that its holder chose. Several members can have the same.
 * @property {string} caller The authenticated holder, such as `client/ada`.
 * @property {T} value
 */

/**
 * @typedef {object} WriteOptions
 * @property {bigint} [ifRevision] Fails with `ABORTED` unless the key has this revision. `0n` means absent.
 * @property {number} [ttlMs] Makes the entry expire.
 * @property {string} [idempotencyKey] Makes a repetition of the write take effect only once.
 * @property {number} [timeout] In milliseconds, including time offline. The default is 20 s.
 */

/** Errors that a retry does not cure. */
const FINAL = ["INVALID_ARGUMENT", "PERMISSION_DENIED", "UNAUTHENTICATED", "UNIMPLEMENTED"];
const WRITE_TIMEOUT_MS = 20_000;
const MEMBER_BYTES_MAX = 16 << 10;

/** Throws unless JSON represents a value as it is, within a size. @param {unknown} value */
function check(value, bytesMax = Infinity) {
  /** @this {any} @param {string} key @param {unknown} part */
  function exact(key, part) {
    if (this[key] instanceof Uint8Array) throw new TypeError("JSON has no bytes: encode them as a string");
    const isExact = typeof part === "bigint" ? part >= -(2n ** 63n) && part < 2n ** 64n : typeof part !== "number" || Number.isFinite(part);
    if (!isExact) throw new TypeError(`${part} is neither a finite number nor a 64-bit integer: use a string`);
    return typeof part === "bigint" ? Number(part) : part;
  }
  let bytes;
  try {
    bytes = new TextEncoder().encode(JSON.stringify(value, exact)).length;
  } catch (cause) {
    throw new QmeshError({ code: "INVALID_ARGUMENT", outcome: "notSent", message: /** @type {Error} */ (cause).message, cause });
  }
  if (bytes > bytesMax) throw new QmeshError({ code: "RESOURCE_EXHAUSTED", outcome: "notSent", message: `the value has ${bytes} bytes, and the limit is ${bytesMax}` });
}

/** @typedef {(type: "change", listener: (event: CustomEvent<string | null>) => void, options?: Parameters<EventTarget["addEventListener"]>[2]) => void} Listen */
/** @typedef {{ addEventListener: Listen, removeEventListener: Listen } & EventTarget} Changing */
const ChangeTarget = /** @type {new () => Changing} */ (EventTarget);

/**
 * Runs `attempt` again and again, until the signal aborts, the connection is closed, or an error is final.
 * @param {Connection} connection @param {AbortSignal} signal
 * @param {() => Promise<void>} attempt @param {(error: QmeshError | undefined, isFinal: boolean) => void} ended
 */
async function repeat(connection, signal, attempt, ended) {
  for (let backoff = 100; ; ) {
    const started = performance.now();
    const error = await attempt().then(() => undefined, (error) => (error instanceof QmeshError ? error : Promise.reject(error)));
    const isLimit = error?.code === "RESOURCE_EXHAUSTED" && error.outcome === "answered";
    const isFinal = signal.aborted || connection.state === "closed" || isLimit || FINAL.includes(error?.code ?? "");
    ended(error, isFinal);
    if (isFinal) return;
    backoff = performance.now() - started > 5000 ? 100 : Math.min(2 * backoff, 2000);
    await new Promise((resolve) => setTimeout(resolve, backoff * (0.5 + Math.random() / 2)));
  }
}

/**
 * A local copy. It fires `change` when its entries or `stale` have changed. The event's `detail` is the key, if
 * only one entry has changed.
 * @template T
 */
class Replica extends ChangeTarget {
  /** @protected @type {Map<string, Entry<T>>} */
  records = new Map();
  /** The revision of the last change. */
  revision = 0n;
  /** Why the last watch has ended. @type {QmeshError | undefined} */
  error;
  /** Resolves with the first snapshot. Rejects if the caller may not read. @type {Promise<void>} */
  ready;
  /** @protected */
  closing = new AbortController();
  /** @protected */
  connection;
  #isCurrent = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #expiry;

  /** @param {string} service @param {string} name @param {Connection} connection */
  constructor(service, name, connection) {
    super();
    this.name = name;
    this.connection = connection;
    const { signal } = this.closing;
    connection.addEventListener("statechange", () => this.#notify(), { signal });
    this.ready = new Promise((resolve, reject) => {
      const watch = () => this.#follow(client(service, connection).watch({ name }, { signal }), resolve);
      repeat(connection, signal, watch, (error, isFinal) => {
        [this.#isCurrent, this.error] = [false, error];
        if (isFinal) reject(error);
        this.#notify();
      });
    });
    // Not every program awaits it.
    this.ready.catch(() => {});
  }

  /** Whether changes may be missing. Reads then return the last known entries that have not expired. */
  get stale() {
    return !this.#isCurrent || this.connection.state !== "online";
  }

  /** Stops the watch. In a presence, this copy's members leave. */
  close() {
    this.closing.abort();
    clearTimeout(this.#expiry);
  }

  /** @param {AsyncIterable<any>} notices @param {() => void} synced */
  async #follow(notices, synced) {
    /** The snapshot that is arriving. Readers see it only when it is complete. @type {Map<string, Entry<T>> | undefined} */
    let next;
    let nextRevision = 0n;
    for await (const { kind, key, value = null, revision, expires_ms } of notices) {
      if (kind === "reset") [next, nextRevision] = [new Map(), revision];
      else if (kind === "put") (next ?? this.records).set(key, { value, revision, ...(expires_ms ? { expiresMs: Number(expires_ms) } : {}) });
      else if (kind === "delete") this.records.delete(key);
      else {
        if (next) [this.records, this.revision, next] = [next, nextRevision, undefined];
        [this.#isCurrent, this.error] = [kind === "current", undefined];
        synced();
      }
      if (next) continue;
      if (key) this.revision = revision;
      this.#notify(key);
    }
  }

  /** @param {string} [key] */
  #notify(key) {
    if (!key) this.#notifyAtExpiry();
    this.dispatchEvent(new CustomEvent("change", { detail: key }));
  }

  #notifyAtExpiry() {
    clearTimeout(this.#expiry);
    if (!this.stale || this.closing.signal.aborted || this.connection.state === "closed") return;
    const now = Date.now();
    const next = [...this.records.values()].reduce((next, { expiresMs = 0 }) => (expiresMs > now ? Math.min(next, expiresMs) : next), Infinity);
    if (next - now < 2 ** 31) this.#expiry = setTimeout(() => this.#notify(), Math.max(next - now, 100));
  }
}

/**
 * A replicated map. Reads are local. A write resolves when it is stored and visible here.
 * @template [T=unknown]
 * @extends {Replica<T>}
 */
export class SharedMap extends Replica {
  #service;

  /** @param {string} name @param {Connection} [connection] The default is the connection to the page's own origin. */
  constructor(name, connection = defaultConnection()) {
    super("replica.Maps", name, connection);
    this.#service = client("replica.Maps", connection);
  }

  /** @param {string} key */
  get(key) {
    return this.entry(key)?.value;
  }

  /** Returns the value with its revision, for a compare-and-set. @param {string} key */
  entry(key) {
    const entry = this.records.get(key);
    // The owner removes expired entries by its clock. Without the owner, the local clock decides.
    return this.stale && (entry?.expiresMs ?? Infinity) <= Date.now() ? undefined : entry;
  }

  entries() {
    return [...this.records].filter(([key]) => this.entry(key));
  }

  /**
   * Sets a value, and returns its revision.
   * @param {string} key @param {T} value @param {WriteOptions} [options] @returns {Promise<bigint>}
   */
  async set(key, value, options = {}) {
    check(value);
    return this.#write("set", { key, value, if_revision: options.ifRevision, ttl_ms: options.ttlMs }, options, (revision) => revision);
  }

  /**
   * Adds to an integer atomically, and returns the sum. An absent key counts as 0, and only then `ttlMs` applies.
   * @param {string} key @param {number | bigint} amount @param {Omit<WriteOptions, "ifRevision">} [options] @returns {Promise<bigint>}
   */
  async add(key, amount = 1, options = {}) {
    return (await this.#write("add", { key, amount, ttl_ms: options.ttlMs }, options, ({ revision }) => revision)).value;
  }

  /**
   * Deletes a key, and returns whether it existed.
   * @param {string} key @param {Omit<WriteOptions, "ttlMs">} [options]
   */
  async delete(key, options = {}) {
    return (await this.#write("delete", { key, if_revision: options.ifRevision }, options, (revision) => revision)) !== null;
  }

  /** @param {string} method @param {{ key: string } & Record<string, unknown>} args @param {WriteOptions} options @param {(answer: any) => bigint | null} revisionOf */
  async #write(method, args, { idempotencyKey, timeout = WRITE_TIMEOUT_MS }, revisionOf) {
    const [metadata, late] = [idempotencyKey ? { "idempotency-key": idempotencyKey } : {}, AbortSignal.timeout(timeout)];
    const answer = await this.#service[method]({ name: this.name, ...args }, { metadata, timeout });
    const revision = revisionOf(answer);
    const isVisible = () => (revision === null ? !this.records.has(args.key) : this.revision >= revision);
    if (isVisible() || this.closing.signal.aborted) return answer;
    const waiting = new AbortController();
    await new Promise((resolve) => {
      this.addEventListener("change", () => isVisible() && resolve(null), waiting);
      late.addEventListener("abort", resolve, waiting);
      if (late.aborted) resolve(null);
    });
    waiting.abort();
    if (isVisible() || revision === null) return answer;
    throw new QmeshError({ code: "DEADLINE_EXCEEDED", outcome: "unknown", message: "the write is stored, but has not reached this copy" });
  }
}

/**
 * Who is online. A member lasts as long as its page, and returns by itself after a disconnect.
 * @template [T=unknown]
 * @extends {Replica<Member<T>>}
 */
export class Presence extends Replica {
  /** @param {string} name @param {Connection} [connection] The default is the connection to the page's own origin. */
  constructor(name, connection = defaultConnection()) {
    super("replica.Presence", name, connection);
  }

  members() {
    return [...this.records.values()].map(({ value }) => value);
  }

  /**
   * Adds a member. `joined` resolves when others can see it, and rejects if it is refused. `update` throws
   * if its value is invalid or too large. A later refusal sets `error` and fires `change`, and the next `update` joins again.
   * @param {string} key @param {T} value
   * @returns {{ joined: Promise<void>, update(value: T): void, leave(): void }}
   */
  join(key, value) {
    const leaving = new AbortController();
    const [{ signal }, holder] = [leaving, crypto.getRandomValues(new Uint32Array(4)).join("-")];
    this.closing.signal.addEventListener("abort", () => leaving.abort(), { signal });
    let renew = () => {};
    let isUpdated = false;
    const attempt = async (/** @type {() => void} */ joined) => {
      isUpdated = false;
      check(value);
      let isDue = false;
      let wake = () => {};
      renew = () => ((isDue = true), wake());
      const renewals = async function* () {
        for (;;) {
          if (!isDue) await new Promise((resolve) => (wake = () => resolve(null)));
          isDue = false;
          yield { value };
        }
      };
      // Browsers throttle the timers of hidden tabs, but not their messages.
      const pings = await client("replica.Presence", this.connection).join({ name: this.name, holder, key, value }, renewals(), { signal });
      joined();
      while (!(await pings.next()).done) renew();
    };
    /** @param {() => void} resolve @param {(error: unknown) => void} reject */
    const hold = (resolve, reject) => {
      repeat(this.connection, signal, () => attempt(resolve), (error, isFinal) => {
        if (!isFinal) return;
        if (signal.aborted) return resolve();
        reject((this.error = error));
        renew = () => ((this.error = undefined), hold(resolve, reject));
        // The refusal may be that of an earlier value.
        if (isUpdated) renew();
        else this.dispatchEvent(new CustomEvent("change"));
      });
    };
    const update = (/** @type {T} */ next) => {
      check({ key, caller: "", value: next }, MEMBER_BYTES_MAX);
      [value, isUpdated] = [next, true];
      renew();
    };
    return { joined: new Promise(hold), update, leave: () => leaving.abort() };
  }
}
