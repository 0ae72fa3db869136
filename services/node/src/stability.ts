// Checks that a value stays the same when its reader validates it again.

import type { Layout } from "./layout.js";
import { at } from "./paths.js";
import { andThen, type Reject, type Schema, validate } from "./schema.js";
import { difference, kindOf, mapLeaves, typeName } from "./values.js";

const NO_TRANSFORM = "remove the transform from the schema, and convert the value in the method";
const PLAIN_DATA = "store plain data, such as a string, or declare the type in the schema";

/** Validates a result, which a client with the same contract validates again. */
export function validateResult(schema: Schema, result: unknown, reject: Reject): unknown {
  return andThen(validate(schema, result, reject), (valid) => {
    if (!difference(result, valid)) return valid;
    return andThen(schema["~standard"].validate(valid), (again) => {
      // Such a client reports issues itself, and other callers get the result as it is.
      const change = again.issues ? undefined : difference(valid, again.value);
      if (change) throw reject(at(change.path, `the schema changes it each time, so a client would get another value: ${NO_TRANSFORM}`));
      return valid;
    });
  });
}

/** Throws unless the next turn would see this state, which must be valid and encodable. */
export function checkReload(schema: Schema, layout: Layout, state: unknown, reject: Reject): void | Promise<void> {
  const unreadable = (issues: string) => reject(`the next turn could not read it (${issues}): ${NO_TRANSFORM}`);
  return andThen(validate(schema, asLoaded(layout, state), unreadable), (reloaded) => {
    const change = difference(state, reloaded);
    if (!change) return;
    const [before, after] = [typeName(change.before), typeName(change.after)];
    const message = before === after
      ? `the schema changes it each time, so the next turn would see another value: ${NO_TRANSFORM}`
      : `the next turn would see ${after} in place of ${before}: ${PLAIN_DATA}`;
    throw reject(at(change.path, message));
  });
}

/** Returns a state as the host passes it to the next turn. */
function asLoaded(layout: Layout, state: unknown): unknown {
  return mapLeaves(state, (leaf, path) => {
    if (leaf === undefined) return typeof path.at(-1) === "string" ? undefined : null;
    if (typeof leaf === "bigint") return layout.integerFormsAt(state, path).has("bigint") ? leaf : untypedInteger(leaf);
    return typeof leaf === "object" && kindOf(leaf) === "Date" ? (leaf as Date).toISOString() : leaf;
  });
}

function untypedInteger(integer: bigint): unknown {
  if (Number.isSafeInteger(Number(integer))) return Number(integer);
  return integer >= 2n ** 64n || integer < -(2n ** 63n) ? integer.toString() : integer;
}
