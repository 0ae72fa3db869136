// Splits a connection's bytes into frames, and decodes them.

import { Buffer } from "node:buffer";

import { Unpackr } from "msgpackr";

import type { Frame } from "./protocol.js";

const OPTIONS = { useRecords: false, copyBuffers: true, int64AsType: "bigint" } as const;
const asObjects = new Unpackr({ ...OPTIONS, mapsAsObjects: true });
const asMaps = new Unpackr({ ...OPTIONS, mapsAsObjects: false });
/** msgpackr renames this key in objects, and keeps it in maps. */
const PROTO = Buffer.from("__proto__");

export class Reader {
  /** The limit until `WELCOME` names it. */
  frameBytesMax = 64 * 1024;
  readonly #receive: (frame: Frame) => void;
  /** The incomplete length or frame at the end of the last read. */
  #partial: Buffer | undefined;
  #filled = 0;

  constructor(receive: (frame: Frame) => void) {
    this.#receive = receive;
  }

  /** Reads the first `end` bytes, and keeps no reference to them. Throws if a frame is malformed. */
  read(bytes: Buffer, end: number): void {
    let start = 0;
    while (this.#partial) {
      const partial = this.#partial;
      const copied = bytes.copy(partial, this.#filled, start, end);
      start += copied;
      this.#filled += copied;
      if (this.#filled < partial.length) return;
      this.#partial = undefined;
      this.#split(partial, 0, partial.length);
    }
    this.#split(bytes, start, end);
  }

  #split(bytes: Buffer, start: number, end: number): void {
    const mayHaveProto = bytes.subarray(start, end).includes(PROTO);
    while (start < end) {
      const length = end - start < 4 ? 0 : bytes.readUInt32BE(start);
      if (length > this.frameBytesMax) throw new Error(`a frame has ${length} bytes`);
      const next = start + 4 + length;
      if (next > end) {
        this.#partial = Buffer.allocUnsafe(4 + length);
        this.#filled = bytes.copy(this.#partial, 0, start, end);
        return;
      }
      const range = { start: start + 4, end: next };
      const frame: unknown = mayHaveProto ? withObjects(asMaps.unpack(bytes, range)) : asObjects.unpack(bytes, range);
      if (!Array.isArray(frame)) throw new Error("a frame is no array");
      start = next;
      this.#receive(frame);
    }
  }
}

function withObjects(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withObjects);
  if (!(value instanceof Map)) return value;
  return Object.fromEntries(Array.from(value, ([key, item]) => [key, withObjects(item)]));
}
