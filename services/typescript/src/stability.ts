// Checks that validation loses no part of a value, and that its reader sees the same value.

import { type Layout, layoutIfAny, layoutOf, type Side } from "./layout.js";
import { at } from "./paths.js";
import { andThen, type Reject, type Schema, validate } from "./schema.js";
import { difference, droppedFields, kindOf, mapLeaves, partOf, typeName } from "./values.js";
import { isPlain } from "./zod-plain.js";

const NO_TRANSFORM = "remove the transform from the schema, and convert the value in the method";
const NO_RANDOM_DEFAULT = "make that field required, or compute it in a step";
const PLAIN_DATA = "store plain data, such as a string, or declare the type in the schema";
const DISTINCT_VARIANTS = "use z.discriminatedUnion(), or put the variant with more fields first";

/** Validates a value, and refuses it if a union drops a field because an earlier variant fits too. */
export function validateWhole(schema: Schema, value: unknown, reject: Reject, side: Side = "input"): unknown {
  return isPlain(schema) ? validate(schema, value, reject) : validateIn(layoutOf(schema, side), schema, value, reject);
}

function validateIn(layout: Layout, schema: Schema, value: unknown, reject: Reject): unknown {
  if (!layout.hasUnions) return validate(schema, value, reject);
  return andThen(validate(schema, value, reject), (valid) => {
    for (const path of droppedFields(value, valid)) {
      const variants = layout.typesAt(value, path.slice(0, -1)).filter(({ properties }) => properties);
      const isShadowed = variants.findIndex(({ properties }) => partOf(properties, path.at(-1)!)) > 0;
      if (isShadowed) throw reject(at(path, `an earlier variant of the union fits too, and would drop this field: ${DISTINCT_VARIANTS}`));
    }
    return valid;
  });
}

/** Validates what the host has passed to a service: arguments, an item or a state. */
export function validateReceived(schema: Schema, value: unknown, reject: Reject): unknown {
  return validateWhole(schema, isPlain(schema) ? value : layoutOf(schema).restore(value), reject);
}

/** Validates a run's input or signal. It calls `refuse` if a replay would see another value. */
export function validateRecorded(schema: Schema, value: unknown, reject: Reject, refuse: (error: Error) => void): unknown {
  return andThen(validateReceived(schema, value, reject), (valid) => {
    if (!difference(value, valid)) return valid;
    return andThen(validateReceived(schema, value, reject), (again) => {
      const change = difference(valid, again);
      if (change) refuse(new TypeError(at(change.path, `an input or a signal gets another value each time it is read: ${NO_RANDOM_DEFAULT}`)));
      return valid;
    });
  });
}

/** Validates what the host has passed to a client: a result or an item. */
export function validateAnswer(schema: Schema, value: unknown, reject: Reject): unknown {
  const layout = isPlain(schema) ? undefined : layoutIfAny(schema, "input");
  return layout ? validateIn(layout, schema, layout.restore(value), reject) : validate(schema, value, reject);
}

/** Validates a result, which a client with the same contract validates again. */
export function validateResult(schema: Schema, result: unknown, reject: Reject): unknown {
  return validateStable(schema, result, "output", "a client", reject);
}

/** Validates the input of a workflow's restart. A function usually makes it from its own input, which was validated before. */
export function validateNextInput(schema: Schema, input: unknown, reject: Reject): unknown {
  return validateStable(schema, input, "input", "each restart", reject);
}

/** Refuses a value that a second validation would change again. */
function validateStable(schema: Schema, value: unknown, side: Side, reader: string, reject: Reject): unknown {
  return andThen(validateWhole(schema, value, reject, side), (valid) => {
    if (isPlain(schema) || !difference(value, valid)) return valid;
    return andThen(schema["~standard"].validate(valid), (again) => {
      // A schema that refuses its own output changes nothing unnoticed.
      const change = again.issues ? undefined : difference(valid, again.value);
      if (change) throw reject(at(change.path, `the schema changes it each time, so ${reader} would get another value: ${NO_TRANSFORM}`));
      return valid;
    });
  });
}

/** Throws unless the next turn would see this state, which must be valid and encodable. */
export function checkReload(schema: Schema, state: unknown, reject: Reject): void | Promise<void> {
  if (isPlain(schema)) return;
  const unreadable = (issues: string) => reject(`the next turn could not read it (${issues}): use a schema that accepts its own output, with null for undefined in an array`);
  return andThen(validate(schema, asLoaded(schema, state), unreadable), (reloaded) => {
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
function asLoaded(schema: Schema, state: unknown): unknown {
  return mapLeaves(state, (leaf, path) => {
    if (leaf === undefined) return typeof path.at(-1) === "string" ? undefined : null;
    if (typeof leaf === "bigint") return layoutOf(schema).integerFormsAt(state, path).has("bigint") ? leaf : untypedInteger(leaf);
    return typeof leaf === "object" && kindOf(leaf) === "Date" ? (leaf as Date).toISOString() : leaf;
  });
}

function untypedInteger(integer: bigint): unknown {
  if (Number.isSafeInteger(Number(integer))) return Number(integer);
  return integer >= 2n ** 64n || integer < -(2n ** 63n) ? integer.toString() : integer;
}
