// Reads the instances of classes in a call's arguments as the method's schema does.

import type { JsonSchema } from "./definitions.js";
import { membersOf } from "./instances.js";
import { type Layout, layoutIfAny } from "./layout.js";
import type { Schema } from "./schema.js";
import { type Fields, hasFields, mapFields } from "./values.js";
import { DEPTH_MAX, EncodeError, TOO_DEEP } from "./writer.js";

/** Replaces each instance by its public fields and the getters that the schema declares. The receiver needs no more of it. */
export function asDeclared(schema: Schema, args: unknown): unknown {
  const layout = hasInstance(args, 0) ? layoutIfAny(schema, "input") : undefined;
  return layout ? read(layout, layout.root, args, 0) : args;
}

function hasInstance(value: unknown, depth: number): boolean {
  if (typeof value !== "object" || value === null) return false;
  // The writer reports a cycle with its path.
  if (depth > DEPTH_MAX) return true;
  if (Array.isArray(value)) return value.some((item) => hasInstance(item, depth + 1));
  return hasFields(value) && (!membersOf(value).isEmpty || hasInstance(Object.values(value), depth));
}

function read(layout: Layout, types: JsonSchema[], value: unknown, depth: number): unknown {
  if (!types.some(({ type }) => type !== undefined) || !(Array.isArray(value) || hasFields(value))) return value;
  if (depth > DEPTH_MAX) throw new EncodeError(TOO_DEEP);
  const readPart = (part: unknown, key: PropertyKey) => read(layout, layout.partTypes(types, key), part, depth + 1);
  if (Array.isArray(value)) return value.map(readPart);
  const fields = membersOf(value).isEmpty ? value : declaredFields(types, value);
  return fields ? mapFields(fields, readPart) : value;
}

/** Returns `undefined` if the schema does not say which of the instance's data matters. */
function declaredFields(types: JsonSchema[], instance: Fields): Fields | undefined {
  const names = types.flatMap(({ properties = {} }) => Object.keys(properties));
  const declared = names.map((name) => [name, instance[name]] as const).filter(([, part]) => part !== undefined && typeof part !== "function");
  if (declared.length === 0 || types.some(({ additionalProperties }) => additionalProperties)) return undefined;
  return { ...instance, ...Object.fromEntries(declared) };
}
