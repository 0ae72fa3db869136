// Recognises the zod schemas whose valid values always reload as they were, so that their turns need no further check.
//
// This only saves time: whatever it does not know gets the general check. It does not import zod, which is optional.

import type { Schema } from "./schema.js";
import { difference } from "./values.js";

interface Zod extends Schema {
  readonly _zod: { readonly def: Record<string, any> };
}

const SCALARS = new Set(["string", "number", "bigint", "boolean", "enum"]);
/** The checks that only test a value. */
const TESTS = /^(less_than|greater_than|multiple_of|(number|bigint|string)_format|(min|max)_length|length_equals)$/;

const known = new WeakMap<Schema, boolean>();

export function isPlain(schema: Schema): boolean {
  let answer = known.get(schema);
  if (answer === undefined) {
    // A recursive schema meets this entry, and is not plain.
    known.set(schema, false);
    answer = schema["~standard"]?.vendor === "zod" && "_zod" in schema && hasPlainType((schema as Zod)._zod.def);
    known.set(schema, answer);
  }
  return answer;
}

function hasPlainType(def: Zod["_zod"]["def"]): boolean {
  if (def.coerce || def.checks?.some((check: Zod) => !TESTS.test(check._zod.def.check))) return false;
  switch (def.type) {
    case "object":
      return !def.catchall && Object.values<Zod>(def.shape).every(isPlainField);
    case "array":
      return isPlain(def.element);
    case "record":
      return def.keyType._zod.def.type === "string" && !def.mode && isPlain(def.keyType) && isPlain(def.valueType);
    case "nullable":
      return isPlain(def.innerType);
    case "default":
      return isPlain(def.innerType) && keeps(def.innerType, def.defaultValue);
    default:
      return SCALARS.has(def.type);
  }
}

/** Only a field may be undefined. An item would reload as null. */
function isPlainField(field: Zod): boolean {
  const { type, checks, innerType } = field._zod.def;
  return isPlain(type === "optional" && !checks ? innerType : field);
}

/** zod does not validate a default. */
function keeps(schema: Schema, value: unknown): boolean {
  const result = schema["~standard"].validate(value);
  return !(result instanceof Promise) && !result.issues && !difference(value, result.value);
}
