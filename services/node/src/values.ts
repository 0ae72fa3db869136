// What counts as data, and when two values are the same.

import { Buffer } from "node:buffer";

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
  return kindOf(value) === "Object";
}

/** Returns the methods and accessors that an object has from its classes. */
function membersOf(value: object): [string, PropertyDescriptor][] {
  const prototype: object | null = Object.getPrototypeOf(value);
  if (!prototype || !Object.getPrototypeOf(prototype)) return [];
  const own = Object.entries(Object.getOwnPropertyDescriptors(prototype)).filter(([name]) => name !== "constructor");
  return [...own, ...membersOf(prototype)];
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

/** Rebuilds an instance from its public fields, and tests whether its getters and `toJSON` still work. */
function hidesData(instance: object): boolean {
  const members = membersOf(instance);
  if (members.length === 0) return false;
  if (Object.keys(instance).length === 0) return true;
  const fields = Object.entries(Object.getOwnPropertyDescriptors(instance)).filter(([, { enumerable }]) => enumerable);
  const rebuilt: object = Object.create(Object.getPrototypeOf(instance), Object.fromEntries(fields));
  return members.some(([name, { get, value }]) => {
    const read = name === "toJSON" ? value : get;
    return typeof read === "function" && !yieldsValue(read, rebuilt) && yieldsValue(read, instance);
  });
}

function yieldsValue(read: () => unknown, self: object): boolean {
  try {
    return read.call(self) !== undefined;
  } catch {
    // Reading a private field of an object that lacks it throws.
    return false;
  }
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
  const isSameType = Object.getPrototypeOf(before) === Object.getPrototypeOf(after) || membersOf(before).length + membersOf(after).length === 0;
  return isSameType ? [...Object.keys(before), ...Object.keys(after).filter((key) => !Object.hasOwn(before, key))] : undefined;
}

function isSameLeaf(before: unknown, after: unknown): boolean {
  const kind = kindOf(before);
  if (kind !== kindOf(after)) return false;
  if (kind === "Date") return Number(before) === Number(after);
  return kind === "Uint8Array" && Buffer.compare(before as Uint8Array, after as Uint8Array) === 0;
}

/** Copies a value into plain arrays and objects, and replaces its empty arrays and other parts. `path` is valid only during `replace`. */
export function mapLeaves(value: unknown, replace: (leaf: unknown, path: Path) => unknown, path: PropertyKey[] = []): unknown {
  const visit = (part: unknown, key: PropertyKey) => {
    path.push(key);
    const copy = mapLeaves(part, replace, path);
    path.pop();
    return copy;
  };
  if (Array.isArray(value) && value.length > 0) return Array.from(value, visit);
  if (hasFields(value)) return Object.fromEntries(Object.entries(value).map(([key, part]) => [key, visit(part, key)]));
  return replace(value, path);
}
