// The results and checkpoints of steps, which a replay must see as they were.

import { messageOf } from "../errors.js";
import { at } from "../paths.js";
import { Reader } from "../reader.js";
import { andThen, type Reject, type Schema } from "../schema.js";
import { validateReceived, validateWhole } from "../stability.js";
import { difference, droppedFields, mapLeaves, typeName } from "../values.js";
import { encode, type Encoded, Writer } from "../writer.js";

const PLAIN_DATA = "use plain data, such as a string, or declare a bigint in the step's option result";
const NO_TRANSFORM = "remove the transform from the schema, and convert the value in the step";

const writer = new Writer();
let lastRead: unknown;
const reader = new Reader((frame) => (lastRead = frame[0]));
reader.frameBytesMax = Infinity;

/** Returns what to store. Throws what `reject` returns unless `readResult` would return an equal value. */
export function writeResult(schema: Schema | undefined, result: unknown, reject: Reject): Encoded | Promise<Encoded> {
  if (!schema) return writePlain(result, reject);
  const unreadable = (issues: string) => reject(`a replay could not read it (${issues}): use a schema that accepts its own output, with null for undefined`);
  return andThen(validateWhole(schema, result, reject), (valid) => {
    const encoded = encodeOr(valid, reject);
    return andThen(readResult(schema, readBack(encoded), unreadable), (read) => {
      checkSame(valid, read, reject);
      return encoded;
    });
  });
}

/** Like `writeResult`, for a value without a schema. `undefined` becomes null. */
export function writePlain(value: unknown, reject: Reject): Encoded {
  const encoded = encodeOr(value, reject);
  if (value !== undefined) checkSame(value, readPlain(readBack(encoded)), reject);
  return encoded;
}

/** Returns a stored result. Throws what `reject` returns if the schema no longer accepts all of it. */
export function readResult(schema: Schema | undefined, stored: unknown, reject: Reject): unknown {
  const plain = readPlain(stored);
  if (!schema) return plain;
  return andThen(validateReceived(schema, plain, reject), (valid) => {
    const [dropped] = droppedFields(plain, valid);
    if (dropped) throw reject(at(dropped, "the schema lacks this field"));
    return valid;
  });
}

/** MessagePack does not tell a large number from a `bigint`, so only a schema makes a safe integer one. */
export function readPlain(stored: unknown): unknown {
  return mapLeaves(stored, (leaf) => (typeof leaf === "bigint" && Number.isSafeInteger(Number(leaf)) ? Number(leaf) : leaf));
}

/** Like `encode`, but throws what `reject` returns. */
export function encodeOr(value: unknown, reject: Reject): Encoded {
  try {
    return encode(value);
  } catch (error) {
    throw reject(messageOf(error));
  }
}

function readBack(encoded: Encoded): unknown {
  writer.frame([encoded], Infinity);
  const bytes = writer.take();
  reader.read(bytes, bytes.length);
  const value = lastRead;
  lastRead = undefined;
  return value;
}

function checkSame(written: unknown, read: unknown, reject: Reject): void {
  const change = difference(written, read);
  if (!change) return;
  const before = typeName(change.before);
  const after = typeName(change.after);
  const message =
    before === after
      ? `a replay would see another ${after}: ${NO_TRANSFORM}`
      : `a replay would see ${after} in place of ${before}: ${PLAIN_DATA}`;
  throw reject(at(change.path, message));
}
