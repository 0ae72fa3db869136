// One socket to the host, with one write per iteration of the event loop.

import { Buffer } from "node:buffer";
import { connect, type Socket } from "node:net";
import { setImmediate } from "node:timers";

import type { Address } from "./launch.js";
import { process } from "./process.js";
import { FAILURE, type Frame, HELLO, VERSION, WELCOME } from "./protocol.js";
import { Reader } from "./reader.js";
import { Writer } from "./writer.js";

const READ_BYTES = 64 * 1024;
/** Log records are dropped while the node has not read this much. */
const UNREAD_BYTES_MAX = 1024 * 1024;

export interface Listener {
  welcome(connection: Connection): void;
  receive(frame: Frame): void;
  /** Follows `welcome`, once. */
  closed(): void;
}

export class Connection {
  /** Resolves after `WELCOME`, or with the cause if the connection closes first. Rejects if the host refuses. */
  readonly opened: Promise<Error | undefined>;
  readonly #socket: Socket;
  readonly #writer = new Writer();
  readonly #reader: Reader;
  #isFlushDue = false;

  constructor(address: Address, linger: number, listener: Listener) {
    let isWelcome = false;
    let fault = new Error("the node closed the connection");
    const { promise, resolve, reject } = Promise.withResolvers<Error | undefined>();
    this.opened = promise;

    this.#reader = new Reader((frame) => {
      if (isWelcome) return listener.receive(frame);
      if (frame[0] === FAILURE) return reject(new Error(`the node refused this worker: ${frame[5]}`));
      if (frame[0] !== WELCOME) throw new Error("the first frame is no WELCOME");
      isWelcome = true;
      this.#reader.frameBytesMax = Number(frame[1].frame_bytes_max);
      listener.welcome(this);
      resolve(undefined);
    });

    const buffer = Buffer.allocUnsafe(READ_BYTES);
    const onread = { buffer, callback: (length: number) => this.#read(buffer, length) };
    const { hostname, port } = new URL(`tcp://${address.tcp ?? ""}`);
    this.#socket = address.unix
      ? connect({ path: address.unix, onread })
      : connect({ host: hostname, port: Number(port), noDelay: true, onread });
    this.#socket.on("error", (error) => (fault = error));
    this.#socket.on("close", () => (isWelcome ? listener.closed() : resolve(fault)));
    const hello = { version: VERSION, token: address.token, language: "javascript", pid: process.pid, linger_ms: linger };
    this.send([HELLO, hello]);
  }

  /** Throws if the frame cannot be encoded or is too large. */
  send(frame: unknown[]): void {
    this.#writer.frame(frame, this.#reader.frameBytesMax);
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    setImmediate(this.#flush);
  }

  /** Sends a `LOG` frame, unless the node is behind. */
  sendRecord(frame: unknown[]): void {
    if (this.#socket.writableLength <= UNREAD_BYTES_MAX) this.send(frame);
  }

  keepProcessAlive(isNeeded: boolean): void {
    if (isNeeded) this.#socket.ref();
    else this.#socket.unref();
  }

  readonly #flush = () => {
    this.#isFlushDue = false;
    const bytes = this.#writer.take();
    if (this.#socket.writable) this.#socket.write(bytes);
  };

  #read(buffer: Buffer, length: number): boolean {
    try {
      this.#reader.read(buffer, length);
    } catch (error) {
      console.error("qmesh: closing the connection to the node after a malformed frame:", error);
      this.#socket.destroy();
    }
    return true;
  }
}
