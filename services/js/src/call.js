// The state of one call, until its response arrives or its streams end. A call is unaware of reconnects.

import { encode } from "./cbor.js";
import { QmeshError } from "./error.js";
import { ANSWER, CALL, CANCEL, CREDIT, END, FAILED, ITEM, METADATA_ENTRIES_MAX, OPEN, OVERHEAD_BYTES } from "./protocol.js";

/** @import { Code } from "./error.js" */
/** @import { Session } from "./session.js" */

/**
 * @typedef {object} CallOptions
 * @property {AbortSignal} [signal] Cancels the call and its streams.
 * @property {number} [timeout] Timeout in milliseconds for the whole call, including streams and time offline.
 * @property {Record<string, string>} [metadata] Entries for the handler's `Context::metadata`.
 * @property {string} [key] Routes all calls with the same key to the same instance.
 * @property {string} [traceparent] The trace that the call belongs to.
 */

/**
 * @typedef {object} Request
 * @property {string} service
 * @property {string} method
 * @property {unknown} args
 * @property {Iterator<unknown> | AsyncIterator<unknown> | undefined} upload
 * @property {CallOptions} options
 */

/** Maximum bytes of a stream to buffer for its reader. */
const WINDOW_BYTES = 256 * 1024;
/** Extra time after the deadline to wait for the gateway, which can report the outcome more precisely. */
const GRACE_MS = 1000;
/** The maximum delay that timers support. */
const TIMEOUT_MS_MAX = 2 ** 31 - 1;

export class Call {
  /** The call's id in the session, or 0 if the call cannot have reached the gateway. */
  id = 0;
  hasEnded = false;
  /** The response, or the service's stream once it is open. @type {Promise<unknown>} */
  answer;
  /** @type {AsyncIterableIterator<unknown>} */
  stream = {
    next: () => this.#next(),
    return: async () => {
      this.#stop("the stream was left");
      return { done: true, value: undefined };
    },
    [Symbol.asyncIterator]: () => this.stream,
  };

  #session;
  #request;
  /** The rest of the first frame, encoded eagerly because the arguments may change. @type {Uint8Array | undefined} */
  #fields;
  #deadline = Infinity;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** @type {(value: unknown) => void} */
  #resolve = () => {};
  /** @type {(error: QmeshError) => void} */
  #reject = () => {};
  /** The error that the stream throws after its items. @type {Error | undefined} */
  #failure;
  /** @type {{ value: unknown, cost: number }[]} */
  #items = [];
  /** The flow control credit consumed by items read since the last grant. */
  #owed = 0;
  /** The upload's remaining flow control credit. @type {number | undefined} */
  #credit;
  /** Callbacks waiting for an item, for credit, or for the end of the call. @type {(() => void)[]} */
  #sleepers = [];
  #abort = () => this.fail("CANCELLED", "the call was aborted", this.#request.options.signal?.reason);

  /** @param {Session} session @param {Request} request */
  constructor(session, request) {
    this.#session = session;
    this.#request = request;
    this.answer = new Promise((resolve, reject) => ([this.#resolve, this.#reject] = [resolve, reject]));
  }

  /** Validates the request, and passes the call to the session. */
  start() {
    const { signal, timeout } = this.#request.options;
    try {
      check(this.#request.options);
      const { key, traceparent, metadata } = this.#request.options;
      this.#fields = encode([key, traceparent, { ...metadata }], encode([this.#request.args]));
    } catch (cause) {
      return this.fail("INVALID_ARGUMENT", /** @type {Error} */ (cause).message, cause);
    }
    if (signal?.aborted) return this.#abort();
    signal?.addEventListener("abort", this.#abort);
    if (timeout !== undefined && timeout <= TIMEOUT_MS_MAX) {
      this.#deadline = performance.now() + timeout;
      this.#timer = setTimeout(() => {
        if (this.id) this.#timer = setTimeout(() => this.#expire(), GRACE_MS);
        else this.#expire();
      }, timeout);
    }
    this.#session.add(this);
  }

  /**
   * Returns the call's first frame. If the call cannot start, fails it and returns nothing.
   * @param {number} id
   */
  firstFrame(id) {
    const { service, method, upload } = this.#request;
    const left = Math.ceil(this.#deadline - performance.now());
    if (left <= 0) return this.#expire();
    const head = [CALL, id, service, method, Boolean(upload), WINDOW_BYTES, left === Infinity ? null : left];
    const frame = encode(head, this.#fields);
    return this.#fits(frame) ? frame : undefined;
  }

  /**
   * Handles a frame from the gateway.
   * @param {number} kind @param {any} value @param {number} valueBytes
   */
  receive(kind, value, valueBytes) {
    if (this.hasEnded) return;
    if (kind === OPEN) this.#resolve(this.stream);
    else if (kind === ITEM) this.#items.push({ value, cost: valueBytes + OVERHEAD_BYTES });
    else if (kind === END) this.#end();
    else if (kind === FAILED) this.#end(new QmeshError(value));
    else if (kind === ANSWER) {
      this.#resolve(value);
      this.#end();
      this.#failure = new TypeError(`${this.#request.method} has one answer and no stream: await it`);
    } else if (kind === CREDIT) {
      const isFirst = this.#credit === undefined;
      this.#credit = (this.#credit ?? 0) + value;
      if (isFirst) this.#upload();
    }
    this.#wake();
  }

  /**
   * Ends the call from this side.
   * @param {Code} code @param {string} message @param {unknown} [cause]
   */
  fail(code, message, cause) {
    if (this.hasEnded) return;
    const { service, method } = this.#request;
    const facts = { code, message: `${service}/${method}: ${message}`, ...(cause === undefined ? {} : { cause }) };
    this.#end(new QmeshError({ ...facts, outcome: this.id ? "unknown" : "notSent" }));
    if (this.id) this.#session.send(this, encode([CANCEL, this.id]));
    else this.#session.forget(this);
  }

  #expire() {
    this.fail("DEADLINE_EXCEEDED", "the time is over");
    return undefined;
  }

  /** Ends the call, and closes the stream without an error. @param {string} why */
  #stop(why) {
    this.answer.catch(() => {});
    this.fail("CANCELLED", why);
    this.#items = [];
    this.#failure = undefined;
  }

  /** @param {QmeshError} [error] */
  #end(error) {
    this.hasEnded = true;
    this.#failure = error;
    if (error) this.#reject(error);
    clearTimeout(this.#timer);
    this.#request.options.signal?.removeEventListener?.("abort", this.#abort);
    // Close the source as `break` would. It may be busy producing an item, so it is closed afterwards.
    const { upload } = this.#request;
    if (upload) Promise.resolve().then(() => upload.return?.());
    this.#wake();
  }

  /** @returns {Promise<IteratorResult<unknown>>} */
  async #next() {
    // The stream reports the failure.
    this.answer.catch(() => {});
    while (!this.#items.length && !this.hasEnded) await this.#sleep();
    const { signal } = this.#request.options;
    if (signal?.aborted && this.#items.length) {
      this.#items = [];
      this.#failure ??= new QmeshError({ code: "CANCELLED", outcome: "unknown", message: "the stream was aborted" });
    }
    const item = this.#items.shift();
    if (!item) {
      if (this.#failure) throw this.#failure;
      return { done: true, value: undefined };
    }
    this.#owed += item.cost;
    if (this.#owed >= WINDOW_BYTES / 2 && !this.hasEnded) {
      this.#session.send(this, encode([CREDIT, this.id, this.#owed]));
      this.#owed = 0;
    }
    return { done: false, value: item.value };
  }

  async #upload() {
    try {
      while (!this.hasEnded) {
        const next = await this.#request.upload?.next();
        if (this.hasEnded) return;
        if (!next || next.done) return this.#session.send(this, encode([END, this.id]));
        const value = encode([next.value]);
        const frame = encode([ITEM, this.id], value);
        if (!this.#fits(frame)) return;
        this.#session.send(this, frame);
        this.#credit = Number(this.#credit) - value.length - OVERHEAD_BYTES;
        while (this.#credit <= 0 && !this.hasEnded) await this.#sleep();
      }
    } catch (cause) {
      this.fail("CANCELLED", `the stream to the service has failed: ${cause}`, cause);
    }
  }

  /** Fails the call if the gateway would reject the frame. @param {Uint8Array} frame */
  #fits(frame) {
    const most = this.#session.frameBytesMax;
    if (frame.length > most) this.fail("RESOURCE_EXHAUSTED", `a message has ${frame.length} bytes; the limit is ${most}`);
    return frame.length <= most;
  }

  /** @returns {Promise<void>} */
  #sleep() {
    return new Promise((resolve) => this.#sleepers.push(resolve));
  }

  #wake() {
    for (const wake of this.#sleepers.splice(0)) wake();
  }
}

/**
 * An invalid option would produce a malformed frame, which would fail every call in the session.
 * @param {CallOptions} options
 */
function check({ signal, timeout, metadata = {}, key = "", traceparent = "", ...others }) {
  const [other] = Object.keys(others);
  if (other) throw new TypeError(`${other} is no option: use signal, timeout, metadata, key or traceparent`);
  if (signal !== undefined && !signal?.addEventListener) throw new TypeError("signal has to be an AbortSignal");
  if (timeout !== undefined && !(typeof timeout === "number" && timeout >= 0)) {
    throw new TypeError("timeout has to be a number of milliseconds");
  }
  const texts = Object.values(metadata ?? {});
  const isObject = Object.prototype.toString.call(metadata) === "[object Object]";
  const areTexts = [key, traceparent, ...texts].every((text) => typeof text === "string");
  if (!isObject || !areTexts || texts.length > METADATA_ENTRIES_MAX) {
    throw new TypeError(`key and traceparent are strings, and metadata is an object of ${METADATA_ENTRIES_MAX} strings at most`);
  }
}
