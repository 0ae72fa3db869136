// The client's side of a session: counts frames, keeps those that the gateway may lack, and resumes after a cut.

import { encode } from "./cbor.js";
import { ACK, ANSWER, CALL, END, FAILED, OVERHEAD_BYTES, PING } from "./protocol.js";

/** @import { Call } from "./call.js" */
/** @import { Code } from "./error.js" */

/** How many calls may wait to be sent. */
const WAITING_MAX = 4096;
/** After how many bytes the client acknowledges without being asked. */
const ACK_BYTES = 64 * 1024;

export class Session {
  /** The gateway's name for the session. @type {Uint8Array | null} */
  id = null;
  /** How many counted frames have come. */
  received = 0;
  frameBytesMax = 0;

  #callsMax = 0;
  #lastId = 0;
  /** The calls that the gateway cannot have. @type {Set<Call>} */
  #waiting = new Set();
  /** The calls whose last frame has not come. @type {Map<number, Call>} */
  #sent = new Map();
  /** The counted frames that the gateway has not acknowledged. @type {{ call: Call, frame: Uint8Array }[]} */
  #kept = [];
  /** How many frames came before `#kept`. */
  #acknowledged = 0;
  /** The cost of the frames that have come since the last acknowledgement. */
  #unacknowledgedBytes = 0;
  /** @type {((frame: Uint8Array) => void) | undefined} */
  #write;

  /** Sends a call as soon as there is a connection, and room in the session. @param {Call} call */
  add(call) {
    if (this.#waiting.size >= WAITING_MAX) return call.fail("RESOURCE_EXHAUSTED", `${WAITING_MAX} calls wait already`);
    this.#waiting.add(call);
    this.#beginCalls();
  }

  /** Drops a call that was not sent. @param {Call} call */
  forget(call) {
    this.#waiting.delete(call);
  }

  /** Sends a counted frame, now or after the session is resumed. @param {Call} call @param {Uint8Array} frame */
  send(call, frame) {
    this.#kept.push({ call, frame });
    this.#write?.(frame);
  }

  /**
   * Goes on over a new connection.
   * @param {{ id: Uint8Array, received: number, callsMax: number, frameBytesMax: number }} welcome
   * @param {(frame: Uint8Array) => void} write
   */
  attach({ id, received, callsMax, frameBytesMax }, write) {
    if (String(id) !== String(this.id)) this.abandon("the gateway has lost the session");
    [this.id, this.#callsMax, this.frameBytesMax] = [id, callsMax, frameBytesMax];
    this.#acknowledge(received);
    this.#unacknowledgedBytes = 0;
    // A call whose first frame was lost waits again: its time has run on, or it was cancelled meanwhile.
    const lost = this.#kept.filter(({ frame }) => frame[0] === CALL).map(({ call }) => call);
    for (const call of lost) {
      this.#sent.delete(call.id);
      call.id = 0;
    }
    this.#waiting = new Set([...lost.filter((call) => !call.hasEnded), ...this.#waiting]);
    this.#kept = this.#kept.filter(({ call }) => call.id);
    this.#write = write;
    for (const { frame } of this.#kept) write(frame);
    this.#beginCalls();
  }

  /** Notes that the connection is lost. */
  detach() {
    this.#write = undefined;
  }

  /** Gives the session up. Calls that may have been sent fail, and the others go on. @param {string} why */
  abandon(why) {
    this.detach();
    for (const call of this.#sent.values()) call.fail("UNKNOWN", `${why}, so the call may or may not have run`);
    this.#sent.clear();
    this.#kept = [];
    this.id = null;
    this.received = this.#acknowledged = this.#lastId = 0;
  }

  /** Fails the calls that were not sent. @param {Code} code @param {string} message */
  refuse(code, message) {
    for (const call of this.#waiting) call.fail(code, message);
  }

  /**
   * Takes a frame of the gateway.
   * @param {{ items: any[], lastBytes: number }} frame
   * @throws {Error} The gateway has broken the protocol.
   */
  receive({ items: [kind, number, value], lastBytes }) {
    if (kind === PING) return this.#sendAck();
    if (kind === ACK) return this.#acknowledge(number);
    const call = this.#sent.get(number);
    if (!call || !(kind > CALL && kind <= FAILED)) throw new Error(`a frame of kind ${kind} belongs to no call`);
    this.received++;
    this.#unacknowledgedBytes += lastBytes + OVERHEAD_BYTES;
    if (this.#unacknowledgedBytes >= ACK_BYTES) this.#sendAck();
    call.receive(kind, value, lastBytes);
    if (kind === END || kind === ANSWER || kind === FAILED) {
      this.#sent.delete(number);
      this.#beginCalls();
    }
  }

  #beginCalls() {
    for (const call of this.#waiting) {
      if (!this.#write || this.#sent.size >= this.#callsMax) return;
      this.#waiting.delete(call);
      const frame = call.firstFrame(++this.#lastId);
      if (!frame) continue;
      // The gateway counts a call until its last frame is acknowledged.
      if (this.#unacknowledgedBytes) this.#sendAck();
      this.#sent.set((call.id = this.#lastId), call);
      this.send(call, frame);
    }
  }

  #sendAck() {
    this.#unacknowledgedBytes = 0;
    this.#write?.(encode([ACK, this.received]));
  }

  /** @param {number} received */
  #acknowledge(received) {
    const count = received - this.#acknowledged;
    if (!(count >= 0 && count <= this.#kept.length)) throw new Error("the count of received frames is wrong");
    this.#kept.splice(0, count);
    this.#acknowledged = received;
  }
}
