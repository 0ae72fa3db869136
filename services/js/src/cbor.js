// The subset of CBOR (RFC 8949) that frames and their values use.

const [UNSIGNED, NEGATIVE, BYTES, TEXT, LIST, MAP, TAG] = [0, 1, 2, 3, 4, 5, 6];
const [FALSE, TRUE, NULL, FLOAT] = [0xf4, 0xf5, 0xf6, 0xfb];
const [TAG_UNSIGNED, TAG_NEGATIVE] = [2, 3];
/** The maximum nesting depth that the gateway accepts. */
const DEPTH_MAX = 64;

const encoder = new TextEncoder();
// Without `ignoreBOM`, a string would lose a leading U+FEFF.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Encodes a sequence of items.
 * @param {unknown[]} items
 * @param {Uint8Array} [last] An item that is already encoded.
 * @throws {TypeError} If an item is not plain data.
 */
export function encode(items, last) {
  let bytes = new Uint8Array(64);
  let view = new DataView(bytes.buffer);
  let length = 0;

  /** Reserves `count` bytes, and returns their offset. @param {number} count */
  function reserve(count) {
    if (length + count > bytes.length) {
      const old = bytes;
      bytes = new Uint8Array(Math.max(length + count, 2 * length));
      bytes.set(old);
      view = new DataView(bytes.buffer);
    }
    return (length += count) - count;
  }

  /** @param {ArrayLike<number>} more */
  function append(more) {
    const at = reserve(more.length);
    bytes.set(more, at);
  }

  /** @param {number} major @param {number} number */
  function head(major, number) {
    const size = number < 24 ? 0 : number < 2 ** 8 ? 1 : number < 2 ** 16 ? 2 : number < 2 ** 32 ? 4 : 8;
    const at = reserve(1 + size);
    bytes[at] = (major << 5) | (size ? 24 + Math.log2(size) : number);
    for (let place = size; place > 0; place--, number = Math.floor(number / 256)) bytes[at + place] = number % 256;
  }

  /** @param {number} major @param {ArrayLike<number>} content */
  function string(major, content) {
    head(major, content.length);
    append(content);
  }

  /** @param {any} value @param {number} depth */
  function write(value, depth) {
    if (value === null || value === undefined) append([NULL]);
    else if (typeof value === "boolean") append([value ? TRUE : FALSE]);
    else if (typeof value === "string") string(TEXT, encoder.encode(value));
    else if (value instanceof Uint8Array) string(BYTES, value);
    else if (Number.isSafeInteger(value)) head(value < 0 ? NEGATIVE : UNSIGNED, value < 0 ? -1 - value : value);
    else if (typeof value === "number") {
      append([FLOAT]);
      const at = reserve(8);
      view.setFloat64(at, value);
    } else if (typeof value === "bigint") {
      const digits = [];
      for (let rest = value < 0n ? -1n - value : value; rest; rest >>= 8n) digits.push(Number(rest & 255n));
      head(TAG, value < 0n ? TAG_NEGATIVE : TAG_UNSIGNED);
      string(BYTES, digits.reverse());
    } else if (depth === DEPTH_MAX) {
      throw new TypeError(`a value contains itself, or is nested more than ${DEPTH_MAX} deep`);
    } else if (Array.isArray(value)) {
      head(LIST, value.length);
      for (const item of value) write(item, depth + 1);
    } else if (typeof value.toJSON === "function") write(value.toJSON(), depth + 1);
    else {
      const kind = Object.prototype.toString.call(value).slice(8, -1);
      if (kind !== "Object") throw new TypeError(`a ${kind} cannot be sent: use an object, an array or a Uint8Array`);
      const entries = Object.entries(value).filter(([, field]) => field !== undefined);
      head(MAP, entries.length);
      for (const part of entries.flat()) write(part, depth + 1);
    }
  }

  for (const item of items) write(item, 0);
  if (last) append(last);
  return bytes.subarray(0, length);
}

/**
 * Decodes all items of a message.
 * @param {Uint8Array} bytes
 * @returns {{ items: any[], lastBytes: number }} The items, and the size of the last one.
 * @throws {Error} If the bytes are malformed.
 */
export function decode(bytes) {
  let at = 0;

  /** @param {number} count */
  function take(count) {
    if (count > bytes.length - at) throw new RangeError("the bytes end in the middle of an item");
    return bytes.subarray(at, (at += count));
  }

  /** @returns {any} */
  function read() {
    const [first] = take(1);
    if (first === FALSE || first === TRUE) return first === TRUE;
    if (first === NULL) return null;
    if (first === FLOAT) return new DataView(bytes.buffer, take(8).byteOffset).getFloat64(0);
    const [major, size] = [first >> 5, first & 31];
    if (major > TAG || size > 27) throw new TypeError(`no item begins with the byte ${first}`);
    const number = size < 24 ? size : take(1 << (size - 24)).reduce((sum, digit) => sum * 256 + digit, 0);
    if (major === UNSIGNED) return number;
    if (major === NEGATIVE) return -1 - number;
    if (major === BYTES) return take(number).slice();
    if (major === TEXT) return decoder.decode(take(number));
    if (major === TAG) {
      const digits = read();
      if (!(digits instanceof Uint8Array) || (number !== TAG_UNSIGNED && number !== TAG_NEGATIVE)) {
        throw new TypeError("the tag of a big integer was expected");
      }
      const magnitude = digits.reduce((sum, digit) => (sum << 8n) | BigInt(digit), 0n);
      return number === TAG_UNSIGNED ? magnitude : -1n - magnitude;
    }
    const parts = [];
    while (parts.length < number) parts.push(major === LIST ? read() : [read(), read()]);
    // Unlike an assignment, this makes `__proto__` a key like any other.
    return major === LIST ? parts : Object.fromEntries(parts);
  }

  const items = [];
  let last = 0;
  while (at < bytes.length) {
    last = at;
    items.push(read());
  }
  return { items, lastBytes: at - last };
}
