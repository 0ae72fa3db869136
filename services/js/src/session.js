// The client side of a session: counts frames, retains unacknowledged ones, and resumes after a disconnect.

import { encode } from "./cbor.js";
import { ACK, ANSWER, CALL, END, FAILED, OVERHEAD_BYTES, PING } from "./protocol.js";

/** @import { Call } from "./call.js" */
/** @import { Code } from "./error.js" */

/** Maximum number of calls queued for sending. */
const WAITING_MAX = 4096;
/** Maximum recent calls in flight, so that a burst does not overload a service. Long polls and streams do not stay recent. */
const RECENT_MAX = 100;
/** Time without progress after which the calls in flight are no longer recent. */
const RECENT_MS = 250;
/** Time without progress after which a full session fails further calls. */
const FULL_MS = 5000;
/** Number of received bytes after which the client sends an unsolicited acknowledgement. */
const ACK_BYTES = 64 * 1024;

export class Session {
  /** The session id that the gateway assigned. @type {Uint8Array | null} */
  id = null;
  /** The number of counted frames received. */
  received = 0;
  frameBytesMax = 0;

  #callsMax = 0;
  #lastId = 0;
  /** The calls that cannot have reached the gateway. @type {Set<Call>} */
  #waiting = new Set();
  /** The calls whose last frame has not arrived. @type {Map<number, Call>} */
  #sent = new Map();
  /** The ids of the recent ones among them. @type {Set<number>} */
  #recent = new Set();
  /** When the latest call was sent, or the session was resumed. */
  #progressAt = 0;
  /** Runs while calls are held back. @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** The counted frames that the gateway has not acknowledged. @type {{ call: Call, frame: Uint8Array }[]} */
  #kept = [];
  /** The number of frames sent before the first one in `#kept`. */
  #acknowledged = 0;
  /** The total size, with overhead, of the frames received since the last acknowledgement. */
  #unacknowledgedBytes = 0;
  /** @type {((frame: Uint8Array) => void) | undefined} */
  #write;

  /** Sends a call as soon as the session is connected and has capacity. @param {Call} call */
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
   * Resumes the session on a new connection.
   * @param {{ id: Uint8Array, received: number, callsMax: number, frameBytesMax: number }} welcome
   * @param {(frame: Uint8Array) => void} write
   */
  attach({ id, received, callsMax, frameBytesMax }, write) {
    if (String(id) !== String(this.id)) this.abandon("the gateway has lost the session");
    [this.id, this.#callsMax, this.frameBytesMax] = [id, callsMax, frameBytesMax];
    this.#acknowledge(received);
    this.#unacknowledgedBytes = 0;
    // Requeue calls whose first frame was lost: they now have less time left, or may have been cancelled.
    const lost = this.#kept.filter(({ frame }) => frame[0] === CALL).map(({ call }) => call);
    for (const call of lost) {
      this.#sent.delete(call.id);
      call.id = 0;
    }
    this.#waiting = new Set([...lost.filter((call) => !call.hasEnded), ...this.#waiting]);
    this.#kept = this.#kept.filter(({ call }) => call.id);
    this.#write = write;
    this.#progressAt = performance.now();
    for (const { frame } of this.#kept) write(frame);
    this.#beginCalls();
  }

  /** Records that the connection is lost. */
  detach() {
    this.#write = undefined;
    this.#recent.clear();
    clearTimeout(this.#timer);
  }

  /** Abandons the session. Calls that may have been sent fail; the rest stay queued. @param {string} why */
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
   * Handles a frame from the gateway.
   * @param {{ items: any[], lastBytes: number }} frame
   * @throws {Error} If the gateway violated the protocol.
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
      this.#recent.delete(number);
      this.#beginCalls();
    }
  }

  #beginCalls() {
    clearTimeout(this.#timer);
    for (const call of this.#waiting) {
      if (!this.#write || !this.#hasRoom()) return;
      this.#waiting.delete(call);
      const frame = call.firstFrame(++this.#lastId);
      if (!frame) continue;
      // The gateway counts a call until its last frame is acknowledged.
      if (this.#unacknowledgedBytes) this.#sendAck();
      this.#sent.set((call.id = this.#lastId), call);
      this.#recent.add(call.id);
      this.#progressAt = performance.now();
      this.send(call, frame);
    }
  }

  /** Whether another call may be sent now. If not, the queued calls are tried again later, or fail. */
  #hasRoom() {
    const stalledMs = performance.now() - this.#progressAt;
    if (stalledMs >= RECENT_MS) this.#recent.clear();
    if (this.#sent.size < this.#callsMax && this.#recent.size < RECENT_MAX) return true;
    if (stalledMs < FULL_MS) this.#timer = setTimeout(() => this.#beginCalls(), RECENT_MS);
    else this.refuse("RESOURCE_EXHAUSTED", `the limit gateway.session_calls=${this.#callsMax} is reached`);
    return false;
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
