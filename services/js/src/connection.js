// The connection to a gateway: holds a WebSocket, detects disconnects, and reconnects.

import { Call } from "./call.js";
import { decode, encode } from "./cbor.js";
import { QmeshError } from "./error.js";
import { ACK, HELLO, PING, REFUSED, SUBPROTOCOL, VERSION, WELCOME } from "./protocol.js";
import { Session } from "./session.js";

/** @import { Request } from "./call.js" */

/**
 * @typedef {object} ConnectionOptions
 * @property {string | URL} [address] The gateway, such as `https://api.example.com`. The default is the page's origin.
 * @property {string | (() => string | undefined | Promise<string | undefined>)} [token] A bearer token, or a function
 * that is called to get one for each connection attempt.
 * @property {new (url: string, protocol: string) => unknown} [WebSocket] Replaces the global `WebSocket`.
 */

/** Timeout for the handshake, and for the response to a ping. */
const PATIENCE_MS = 10_000;
/** Maximum factor by which the timeout grows while a large frame may be in transit. */
const STRETCH_MAX = 16;
/** The reconnect backoff is random up to a limit, which doubles from the first value to the second. */
const [PAUSE_MS_FIRST, PAUSE_MS_MAX] = [500, 30_000];
/** The backoff limit while the gateway still retains the session. */
const RESUMING_PAUSE_MS_MAX = 4000;
/** Close codes. The gateway discards the session after `GOODBYE`, and retains it after `CUT`. */
const [GOODBYE, CUT] = [1000, 4000];

/** @type {Connection | undefined} */
let ofThePage;

/** Returns the connection to the page's own origin, which clients use by default. */
export function defaultConnection() {
  if (!ofThePage || ofThePage.state === "closed") ofThePage = new Connection();
  return ofThePage;
}

/** Starts a call on a connection. @type {(connection: Connection, request: Request) => Call} */
export let startCall;

/**
 * A connection to a gateway. It connects immediately, and reconnects after every disconnect until it is closed. It
 * fires a `statechange` event when `state` or `error` changes.
 */
export class Connection extends EventTarget {
  /** @type {"connecting" | "online" | "offline" | "closed"} */
  #state = "connecting";
  /** @type {QmeshError | undefined} */
  #error;
  #url;
  #token;
  #WebSocket;
  #session = new Session();
  /** @type {WebSocket | undefined} */
  #socket;
  #attempt = 0;
  #failures = 0;
  #isPausing = false;
  #isRefused = false;
  #silenceMs = 0;
  /** A WebSocket exposes only complete frames, so each timeout doubles the next until a frame arrives. */
  #stretch = 1;
  #parkedMs = 0;
  /** The timer for the backoff, or for an unresponsive connection. @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** The timer that abandons the session. @type {ReturnType<typeof setTimeout> | undefined} */
  #expiry;
  #listening = new AbortController();

  static {
    startCall = (connection, request) => {
      const call = new Call(connection.#session, request);
      call.start();
      if (connection.#state === "closed") call.fail("CANCELLED", "the connection is closed");
      // Retry now: either the token has become valid, or the call fails fast.
      else if (connection.#isRefused && connection.#isPausing) connection.#connect();
      return call;
    };
  }

  /**
   * @param {ConnectionOptions} [options]
   * @throws {TypeError} If the address is invalid, or WebSocket is unavailable.
   */
  constructor({ address, token, WebSocket = globalThis.WebSocket } = {}) {
    super();
    this.#url = socketUrl(address, token !== undefined);
    if (!WebSocket) throw new TypeError("there is no WebSocket: use Node.js 26, or pass { WebSocket } from the package ws");
    this.#token = token;
    this.#WebSocket = WebSocket;
    const { signal } = this.#listening;
    const probe = () => this.#probe();
    for (const event of ["online", "offline"]) globalThis.addEventListener?.(event, probe, { signal });
    globalThis.document?.addEventListener("visibilitychange", () => document.hidden || probe(), { signal });
    this.#connect();
  }

  /** The state is `connecting` until the first attempt finishes. Calls are queued unless it is `online`. */
  get state() {
    return this.#state;
  }

  /** The reason why the connection is offline. */
  get error() {
    return this.#error;
  }

  /** Ends all calls, and closes the connection permanently. */
  close() {
    this.#drop(GOODBYE);
    clearTimeout(this.#expiry);
    this.#listening.abort();
    this.#session.abandon("the connection was closed");
    this.#session.refuse("CANCELLED", "the connection is closed");
    this.#become("closed");
  }

  async #connect() {
    this.#drop(CUT);
    const attempt = this.#attempt;
    this.#expect(PATIENCE_MS);
    try {
      const token = await (typeof this.#token === "function" ? this.#token() : this.#token);
      if (attempt !== this.#attempt) return;
      if (typeof (token ?? "") !== "string") throw new TypeError("the token is no string");
      const socket = (this.#socket = /** @type {WebSocket} */ (new this.#WebSocket(this.#url, SUBPROTOCOL)));
      /** @param {string} event @param {(event: any) => void} listener */
      const on = (event, listener) => socket.addEventListener(event, (got) => attempt === this.#attempt && listener(got));
      const session = this.#session;
      socket.binaryType = "arraybuffer";
      on("open", () => socket.send(encode([HELLO, VERSION, VERSION, token, session.id, attempt, session.received])));
      on("message", ({ data }) => this.#receive(socket, data));
      on("error", () => this.#lose(`${this.#url} cannot be reached, or does not allow this origin`));
      on("close", ({ code, reason }) => this.#lose(reason || `the connection was cut (${code})`));
    } catch (cause) {
      if (attempt === this.#attempt) this.#lose(`connecting has failed: ${cause}`);
    }
  }

  /** @param {WebSocket} socket @param {ArrayBuffer} data */
  #receive(socket, data) {
    try {
      const frame = decode(new Uint8Array(data));
      const [kind, ...fields] = frame.items;
      if (kind !== WELCOME && kind !== ACK) this.#stretch = 1;
      if (this.#state === "online") this.#session.receive(frame);
      else if (kind === REFUSED) return this.#refuse(new QmeshError(fields[0]));
      else if (kind === WELCOME && fields[0] === VERSION) {
        const [, id, received, callsMax, frameBytesMax, pingMs, parkedMs] = fields;
        [this.#silenceMs, this.#parkedMs] = [2 * pingMs + PATIENCE_MS / 2, parkedMs];
        [this.#failures, this.#isRefused] = [0, false];
        clearTimeout(this.#expiry);
        this.#session.attach({ id, received, callsMax, frameBytesMax }, (bytes) => socket.send(/** @type {any} */ (bytes)));
      } else throw new Error("the first frame is no welcome");
    } catch (cause) {
      this.#session.abandon("the gateway has broken the protocol");
      return this.#lose(`the gateway has broken the protocol: ${cause}`);
    }
    this.#expect(this.#silenceMs * this.#stretch);
    this.#become("online");
  }

  /** Fails the queued calls, unless the gateway is only busy or shutting down. @param {QmeshError} error */
  #refuse(error) {
    this.#isRefused = error.code !== "UNAVAILABLE";
    if (this.#isRefused) this.#session.refuse(error.code, error.message);
    this.#lose(error);
  }

  /** Drops the connection, and backs off before the next attempt. @param {string | QmeshError} why */
  #lose(why) {
    this.#drop(CUT);
    if (this.#state === "online") {
      this.#expiry = setTimeout(() => {
        this.#session.abandon("the gateway was out of reach for too long");
        // An attempt in progress may already have sent the old session id.
        if (!this.#isPausing) this.#connect();
      }, this.#parkedMs);
    }
    const bound = Math.min(PAUSE_MS_FIRST * 2 ** this.#failures++, this.#session.id ? RESUMING_PAUSE_MS_MAX : PAUSE_MS_MAX);
    this.#isPausing = true;
    this.#timer = setTimeout(() => this.#connect(), Math.random() * bound);
    if (typeof why === "string") {
      this.#isRefused = false;
      why = new QmeshError({ code: "UNAVAILABLE", outcome: "notSent", message: why });
    }
    this.#become("offline", why);
  }

  /** Ends the current attempt or backoff, and ignores its later events. @param {number} code */
  #drop(code) {
    const socket = this.#socket;
    clearTimeout(this.#timer);
    this.#attempt++;
    this.#isPausing = false;
    this.#socket = undefined;
    this.#session.detach();
    socket?.close(code);
  }

  /** Checks the connection after the network changes or the tab becomes visible again. */
  #probe() {
    if (this.#isPausing) this.#connect();
    else if (this.#state === "online") {
      this.#socket?.send(encode([PING]));
      this.#expect(PATIENCE_MS);
    }
  }

  /** Requires a frame from the gateway within this time. @param {number} milliseconds */
  #expect(milliseconds) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      if (this.#state === "online") this.#stretch = Math.min(2 * this.#stretch, STRETCH_MAX);
      this.#lose("the gateway does not answer");
    }, milliseconds);
  }

  /** @param {Connection["state"]} state @param {QmeshError} [error] */
  #become(state, error) {
    const hasChanged = state !== this.#state || error?.message !== this.#error?.message;
    [this.#state, this.#error] = [state, error];
    if (hasChanged) this.dispatchEvent(new Event("statechange"));
  }
}

/** @param {string | URL | undefined} address @param {boolean} hasToken */
function socketUrl(address = globalThis.location?.origin, hasToken) {
  if (!/^(http|ws)s?:\/\/[^@?#]+$/.test(String(address))) {
    throw new TypeError('name the gateway with its scheme, and without user and query: new Connection({ address: "https://HOST:PORT" })');
  }
  const url = new URL(String(address).replace(/^http/, "ws"));
  if (hasToken && url.protocol === "ws:" && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname)) {
    throw new TypeError("a token is sent to other hosts only over TLS: use an address with https://");
  }
  return `${url.href.replace(/\/$/, "")}/qmesh/socket`;
}
