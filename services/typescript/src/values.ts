// What counts as data, and when two values are the same.

import { Buffer } from "node:buffer";

import { hidesData, membersOf } from "./instances.js";
import type { Path } from "./paths.js";

export type Fields = Record<string, unknown>;

export interface Difference {
  readonly path: Path;
  readonly before: unknown;
  readonly after: unknown;
}

/** Uses tags and not `instanceof`, because some test runners create values in another realm. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice(8, -1);
}

export function hasFields(value: unknown): value is Fields {
  if (typeof value !== "object" || value === null) return false;
  return Object.getPrototypeOf(value) === Object.prototype || kindOf(value) === "Object";
}

/** Names the type of a value for a message. */
export function typeName(value: unknown): string {
  if (typeof value !== "object" || value === null) return value === null ? "null" : typeof value;
  const name: string = Object.getPrototypeOf(value)?.constructor?.name || kindOf(value);
  return name === "Object" ? "object" : name;
}

/** Explains why an object's public fields do not hold its data, or returns `undefined` if they do. */
export function lossOf(value: object): string | undefined {
  if (hasFields(value) && !hidesData(value)) return undefined;
  return `this ${typeName(value)} cannot be sent, because its data is not in public fields: copy the data into a plain object, an array or a string`;
}

/** Finds the first part in which two values differ. An undefined field equals an absent one. */
export function difference(before: unknown, after: unknown): Difference | undefined {
  if (Object.is(before, after)) return undefined;
  const keys = sharedKeys(before, after);
  if (!keys) return isSameLeaf(before, after) ? undefined : { path: [], before, after };
  for (const key of keys) {
    const found = difference(partOf(before, key), partOf(after, key));
    if (found) return { ...found, path: [key, ...found.path] };
  }
  return undefined;
}

/** Lists the paths of the fields with a value that `after` lacks. */
export function droppedFields(before: unknown, after: unknown): Path[] {
  const isObject = hasFields(before) && hasFields(after);
  if (!isObject && !(Array.isArray(before) && Array.isArray(after))) return [];
  const dropped: Path[] = [];
  for (const key of Array.isArray(before) ? before.keys() : Object.keys(before)) {
    const [given, kept] = [partOf(before, key), partOf(after, key)];
    if (given === kept || given == null) continue;
    if (kept !== undefined) for (const path of droppedFields(given, kept)) dropped.push([key, ...path]);
    else if (isObject) dropped.push([key]);
  }
  return dropped;
}

/** Returns an own field or an item. */
export function partOf(value: unknown, key: PropertyKey): unknown {
  return typeof value === "object" && value !== null && Object.hasOwn(value, key) ? Reflect.get(value, key) : undefined;
}

/** Returns the keys to compare, if both values are containers of one type. */
function sharedKeys(before: unknown, after: unknown): Iterable<PropertyKey> | undefined {
  if (Array.isArray(before) && Array.isArray(after)) return before.length === after.length ? before.keys() : undefined;
  if (!hasFields(before) || !hasFields(after)) return undefined;
  const isSameType = Object.getPrototypeOf(before) === Object.getPrototypeOf(after) || (membersOf(before).isEmpty && membersOf(after).isEmpty);
  if (!isSameType) return undefined;
  const keys = Object.keys(before);
  for (const key of Object.keys(after)) if (!Object.hasOwn(before, key)) keys.push(key);
  return keys;
}

function isSameLeaf(before: unknown, after: unknown): boolean {
  const kind = kindOf(before);
  if (kind !== kindOf(after)) return false;
  if (kind === "Date") return Number(before) === Number(after);
  return kind === "Uint8Array" && Buffer.compare(before as Uint8Array, after as Uint8Array) === 0;
}

/** Copies a value into plain arrays and objects, and replaces its empty arrays and other parts. `path` is valid only during `replace`. */
export function mapLeaves(value: unknown, replace: (leaf: unknown, path: Path) => unknown, path: PropertyKey[] = []): unknown {
  if (typeof value !== "object" || value === null) return replace(value, path);
  const visit = (part: unknown, key: PropertyKey) => {
    path.push(key);
    const copy = mapLeaves(part, replace, path);
    path.pop();
    return copy;
  };
  if (Array.isArray(value) && value.length > 0) return Array.from(value, visit);
  return hasFields(value) ? mapFields(value, visit) : replace(value, path);
}

/** Copies an object's public fields into a plain object, and replaces their values. */
export function mapFields(fields: Fields, replace: (part: unknown, name: string) => unknown): Fields {
  // Unlike an assignment to a new object, this keeps a field named `__proto__`.
  const copy = { ...fields };
  for (const name of Object.keys(copy)) copy[name] = replace(copy[name], name);
  return copy;
}
