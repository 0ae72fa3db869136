// A small qtalk client for Node.js and browsers: qtalk's qmux over a WebSocket, and calls in JSON.

const [OPEN, CONFIRMATION, REFUSAL, ADJUST, DATA, EOF, CLOSE] = [100, 101, 102, 103, 104, 105, 106];
// The flow control window of a channel, and the largest DATA message that this client accepts.
const WINDOW = 1 << 20;
const FRAME_BYTES_MAX = 1 << 24;
// The first byte of the last frame of a failed stream.
const FAILURE_MARK = 0x1c;

/**
 * @param {string} address such as `ws://127.0.0.1:7001`
 * @returns {Promise<Session>}
 */
export function dial(address) {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(address);
    socket.onopen = () => resolve(new Session(socket));
    socket.onerror = () => reject(new Error(`cannot connect to ${address}: does the node listen there, and allow this origin?`));
  });
}

/** A connection to a peer. Many calls may run at once. */
export class Session {
  /** @type {Map<number, Channel>} */
  #channels = new Map();
  #nextId = 0;
  #socket;

  /** @param {WebSocket} socket */
  constructor(socket) {
    this.#socket = socket;
    socket.binaryType = "arraybuffer";
    socket.onmessage = ({ data }) => this.#receive(new DataView(data));
    socket.onclose = () => this.#channels.forEach((channel) => channel.wake());
  }

  /**
   * Calls a method, and returns its response.
   * @param {string} selector
   * @param {unknown[]} args
   */
  async call(selector, ...args) {
    const { channel, value } = await this.#start(selector, args, false);
    channel.close();
    return value;
  }

  /**
   * Calls a method that has a stream.
   * @param {string} selector
   * @param {unknown[]} args
   */
  async stream(selector, ...args) {
    return (await this.#start(selector, args, true)).channel;
  }

  close() {
    this.#socket.close();
  }

  get hasEnded() {
    return this.#socket.readyState !== WebSocket.OPEN;
  }

  /**
   * Sends one message of qtalk's qmux as one WebSocket message.
   * @param {number} kind
   * @param {number[]} numbers
   * @param {Uint8Array} payload
   */
  send(kind, numbers, payload = new Uint8Array()) {
    const message = new Uint8Array(1 + 4 * numbers.length + payload.length);
    message[0] = kind;
    numbers.forEach((number, at) => new DataView(message.buffer).setUint32(1 + 4 * at, number));
    message.set(payload, 1 + 4 * numbers.length);
    if (!this.hasEnded) this.#socket.send(message);
  }

  /**
   * @param {string} selector
   * @param {unknown[]} args
   * @param {boolean} isStream
   */
  async #start(selector, args, isStream) {
    const channel = new Channel(this);
    this.#channels.set(this.#nextId, channel);
    this.send(OPEN, [this.#nextId++, WINDOW, WINDOW]);
    await channel.until(() => channel.remoteId !== undefined || channel.closed);
    if (channel.remoteId === undefined) throw new Error("the peer refused the channel");
    try {
      // A peer that rejects a call may close the channel early. Its response gives the reason.
      await channel.send({ Selector: selector }, args).catch((error) => {
        if (!channel.closed) throw error;
      });
      const header = /** @type {{Error?: string | null, Continue: boolean}} */ (await channel.receive());
      if (typeof header.Error === "string") throw new Error(header.Error);
      if (header.Continue !== isStream) throw new TypeError(`${selector}: use stream() for a method with a stream, and call() for any other`);
      return { channel, value: await channel.receive() };
    } catch (error) {
      channel.close();
      throw error;
    }
  }

  /** @param {DataView} message */
  #receive(message) {
    const kind = message.getUint8(0);
    const number = (/** @type {number} */ at) => message.getUint32(1 + 4 * at);
    if (kind === OPEN) return this.send(REFUSAL, [number(0)]);
    const channel = this.#channels.get(number(0));
    // Some peers still write after they have closed.
    if (!channel) return;
    if (kind === CONFIRMATION) {
      [channel.remoteId, channel.sendWindow, channel.sendPacket] = [number(1), number(2), number(3)];
    } else if (kind === ADJUST) {
      channel.sendWindow += number(1);
    } else if (kind === DATA) {
      channel.received = join(channel.received, new Uint8Array(message.buffer, 9));
      channel.owed += number(1);
    } else if (kind === EOF) {
      channel.gotEof = true;
    } else if (kind === CLOSE || kind === REFUSAL) {
      channel.close();
      this.#channels.delete(number(0));
    }
    channel.wake();
  }
}

/** One call. Iterating over it gives the items of its stream. Await each `send` before the next. */
export class Channel {
  /** @type {number | undefined} */
  remoteId;
  sendWindow = 0;
  sendPacket = 0;
  /** @type {Uint8Array} */
  received = new Uint8Array();
  /** Received bytes that have not yet been credited back to the peer's window. */
  owed = 0;
  sentEof = false;
  gotEof = false;
  closed = false;
  /** @type {((value: void) => void)[]} */
  #waiting = [];
  #session;

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
  }

  async *[Symbol.asyncIterator]() {
    while (await this.#fill(1)) yield await this.receive();
  }

  /**
   * Sends each value as a frame.
   * @param {unknown[]} values
   */
  async send(...values) {
    for (const value of values) {
      const body = new TextEncoder().encode(JSON.stringify(value ?? null));
      let rest = join(new Uint8Array(4), body);
      new DataView(rest.buffer).setUint32(0, body.length);
      while (rest.length > 0) {
        await this.until(() => this.sendWindow > 0 || this.closed);
        if (this.sentEof) throw new Error("the channel is closed");
        const length = Math.min(rest.length, this.sendWindow, this.sendPacket);
        this.#send(DATA, [length], rest.subarray(0, length));
        this.sendWindow -= length;
        rest = rest.subarray(length);
      }
    }
  }

  /** @returns {Promise<unknown>} the value of the next frame */
  async receive() {
    const length = new DataView((await this.#read(4)).slice().buffer).getUint32(0);
    if (length > FRAME_BYTES_MAX) throw new Error(`a frame of ${length} bytes is too large`);
    const body = await this.#read(length);
    if (body[0] === FAILURE_MARK) throw new Error(new TextDecoder().decode(body.subarray(1)));
    return JSON.parse(new TextDecoder().decode(body));
  }

  /** Signals to the peer that no more frames follow. */
  closeWrite() {
    if (!this.sentEof) this.#send(EOF);
    this.sentEof = true;
  }

  /** Closes the call, cancelling it if it is still running. */
  close() {
    this.closeWrite();
    this.#send(CLOSE);
    this.closed = true;
    this.wake();
  }

  /** @param {() => boolean} holds */
  async until(holds) {
    while (!holds()) {
      if (this.#session.hasEnded) throw new Error("the session has ended");
      await new Promise((resolve) => this.#waiting.push(resolve));
    }
  }

  wake() {
    this.#waiting.splice(0).forEach((resolve) => resolve());
  }

  /** @param {number} length */
  async #read(length) {
    if (!(await this.#fill(length))) throw new Error("the call ended without an answer");
    const bytes = this.received.subarray(0, length);
    this.received = this.received.subarray(length);
    return bytes;
  }

  /** @param {number} length */
  async #fill(length) {
    while (this.received.length < length && !this.gotEof && !this.closed) {
      if (this.owed > 0) this.#send(ADJUST, [this.owed]);
      this.owed = 0;
      await this.until(() => this.owed > 0 || this.gotEof || this.closed);
    }
    return this.received.length >= length;
  }

  /**
   * @param {number} kind
   * @param {number[]} numbers
   * @param {Uint8Array} [payload]
   */
  #send(kind, numbers = [], payload) {
    if (this.remoteId !== undefined && !this.closed) this.#session.send(kind, [this.remoteId, ...numbers], payload);
  }
}

/**
 * @param {Uint8Array} first
 * @param {Uint8Array} second
 */
function join(first, second) {
  const both = new Uint8Array(first.length + second.length);
  both.set(first);
  both.set(second, first.length);
  return both;
}
