// Writes frames as plain MessagePack.
//
// msgpackr's encoder does not fit the protocol: it turns -0 into 0, writes extension types for dates and sets, and
// chooses the form of an object by its fields `constructor` and `toJSON`.

import { Buffer } from "node:buffer";

import { at } from "./paths.js";
import { kindOf, lossOf } from "./values.js";

const BUFFER_BYTES = 64 * 1024;
/** Maximum nesting of a value. This also stops a cycle. */
export const DEPTH_MAX = 120;
export const TOO_DEEP = `the value has a cycle, or more than ${DEPTH_MAX} levels`;
/** Below this length, a loop copies a string faster than a native call. */
const SHORT_STRING = 32;

/** A value that is already encoded, so that later changes of the original have no effect. */
export class Encoded {
  constructor(readonly bytes: Uint8Array) {}
}

/** A value that has no form in the protocol. */
export class EncodeError extends TypeError {
  readonly #path: PropertyKey[] = [];
  readonly #problem = this.message;

  /** Adds the key of the enclosing array or object to the path in the message. */
  within(key: PropertyKey): this {
    this.#path.unshift(key);
    this.message = at(this.#path, this.#problem);
    return this;
  }
}

/** A frame that the host would reject. */
export class TooLargeError extends EncodeError {}

export class Writer {
  #buffer = Buffer.allocUnsafe(BUFFER_BYTES);
  /** The bytes before this offset have been taken, and are never overwritten. */
  #start = 0;
  #end = 0;

  /** Appends a frame. If that throws, nothing is appended. */
  frame(elements: unknown[], bytesMax: number): void {
    const before = this.#end - this.#start;
    try {
      this.#reserve(4);
      this.#end += 4;
      this.#reserve(9);
      this.#count(elements.length, 0x90, 0xdc);
      for (const element of elements) this.#value(element, 1);
      const length = this.#end - this.#start - before - 4;
      if (length > bytesMax) throw new TooLargeError(`the message has ${length} bytes; the limit is ${bytesMax}`);
      this.#buffer.writeUInt32BE(length, this.#start + before);
    } catch (error) {
      this.#end = this.#start + before;
      throw error;
    }
  }

  /** Returns the bytes of one value. No frame may be waiting. */
  encode(value: unknown): Buffer {
    this.#end = this.#start;
    this.#value(value, 0);
    return this.take();
  }

  /** Removes and returns what has been appended. */
  take(): Buffer {
    const bytes = this.#buffer.subarray(this.#start, this.#end);
    this.#start = this.#end;
    if (this.#buffer.length > BUFFER_BYTES) this.#move(BUFFER_BYTES);
    return bytes;
  }

  #value(value: unknown, depth: number): void {
    this.#reserve(9);
    if (typeof value === "string") this.#string(value);
    else if (typeof value === "number") this.#number(value);
    else if (value === null || value === undefined) this.#buffer[this.#end++] = 0xc0;
    else if (typeof value === "boolean") this.#buffer[this.#end++] = value ? 0xc3 : 0xc2;
    else if (typeof value === "bigint") this.#bigint(value);
    else if (typeof value !== "object") throw new EncodeError(`a ${typeof value} cannot be sent: leave it out`);
    else if (depth > DEPTH_MAX) throw new EncodeError(TOO_DEEP);
    else if (Array.isArray(value)) {
      const { length } = value;
      this.#count(length, 0x90, 0xdc);
      for (let index = 0; index < length; index++) this.#part(index, value[index], depth);
    } else if (value instanceof Encoded) this.#bytes(value.bytes);
    else if (Object.getPrototypeOf(value) === Object.prototype) this.#object(value, depth);
    else this.#instance(value, depth);
  }

  #part(key: PropertyKey, value: unknown, depth: number): void {
    try {
      this.#value(value, depth + 1);
    } catch (error) {
      throw error instanceof EncodeError ? error.within(key) : error;
    }
  }

  #instance(value: object, depth: number): void {
    const kind = kindOf(value);
    if (kind === "Date") {
      if (Number.isNaN(Number(value))) throw new EncodeError("the date is invalid: send null or a valid one");
      return this.#string((value as Date).toISOString());
    }
    if (kind === "Uint8Array") {
      this.#length((value as Uint8Array).length, 0xc4);
      return this.#bytes(value as Uint8Array);
    }
    const loss = lossOf(value);
    if (loss) throw new EncodeError(loss);
    this.#object(value, depth);
  }

  #object(object: object, depth: number): void {
    const keys = Object.keys(object);
    const values = Object.values(object);
    let count = 0;
    for (const value of values) if (value !== undefined) count++;
    this.#count(count, 0x80, 0xde);
    for (let index = 0; index < keys.length; index++) {
      if (values[index] === undefined) continue;
      this.#string(keys[index]);
      this.#part(keys[index], values[index], depth);
    }
  }

  #string(text: string): void {
    if (text.length < SHORT_STRING && this.#ascii(text)) return;
    const length = Buffer.byteLength(text);
    this.#reserve(5 + length);
    if (length < 32) this.#buffer[this.#end++] = 0xa0 | length;
    else this.#length(length, 0xd9);
    this.#end += this.#buffer.write(text, this.#end);
  }

  #ascii(text: string): boolean {
    this.#reserve(SHORT_STRING);
    const buffer = this.#buffer;
    let end = this.#end;
    buffer[end++] = 0xa0 | text.length;
    for (let index = 0; index < text.length; index++) {
      const unit = text.charCodeAt(index);
      if (unit > 0x7f) return false;
      buffer[end++] = unit;
    }
    this.#end = end;
    return true;
  }

  #number(value: number): void {
    if (!Number.isSafeInteger(value) || Object.is(value, -0)) {
      this.#buffer[this.#end] = 0xcb;
      this.#end = this.#buffer.writeDoubleBE(value, this.#end + 1);
    } else if (value >= -32 && value < 128) this.#buffer[this.#end++] = value;
    else if (value >= 2 ** 32 || value < -(2 ** 31)) this.#bigint(BigInt(value));
    else if (value > 0) this.#length(value, 0xcc);
    else {
      const width = value >= -128 ? 0 : value >= -32768 ? 1 : 2;
      this.#buffer[this.#end] = 0xd0 + width;
      this.#end = this.#buffer.writeIntBE(value, this.#end + 1, 1 << width);
    }
  }

  #bigint(value: bigint): void {
    if (value >= 2n ** 64n || value < -(2n ** 63n)) return this.#string(value.toString());
    this.#buffer[this.#end++] = value < 0n ? 0xd3 : 0xcf;
    this.#end = this.#buffer.writeBigUInt64BE(BigInt.asUintN(64, value), this.#end);
  }

  /** Writes the head of an array or a map. */
  #count(count: number, fixed: number, marker16: number): void {
    if (count < 16) this.#buffer[this.#end++] = fixed | count;
    else this.#unsigned(count, count < 0x10000 ? marker16 : marker16 + 1, count < 0x10000 ? 2 : 4);
  }

  /** Writes a number of 8, 16 or 32 bits, whose three markers are consecutive. */
  #length(value: number, marker8: number): void {
    const width = value < 0x100 ? 0 : value < 0x10000 ? 1 : 2;
    this.#unsigned(value, marker8 + width, 1 << width);
  }

  #unsigned(value: number, marker: number, bytes: number): void {
    this.#buffer[this.#end] = marker;
    this.#end = this.#buffer.writeUIntBE(value, this.#end + 1, bytes);
  }

  #bytes(bytes: Uint8Array): void {
    this.#reserve(bytes.length);
    this.#buffer.set(bytes, this.#end);
    this.#end += bytes.length;
  }

  #reserve(bytes: number): void {
    if (this.#end + bytes <= this.#buffer.length) return;
    this.#move(Math.max(BUFFER_BYTES, 2 * (this.#end - this.#start) + bytes + 64));
  }

  #move(size: number): void {
    const buffer = Buffer.allocUnsafe(size);
    this.#end = this.#buffer.copy(buffer, 0, this.#start, this.#end);
    this.#start = 0;
    this.#buffer = buffer;
  }
}

const shared = new Writer();

/** Encodes a value now, for a later frame. */
export function encode(value: unknown): Encoded {
  return new Encoded(shared.encode(value));
}
