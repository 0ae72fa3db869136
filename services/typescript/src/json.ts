// Writes JSON, and refuses what `JSON.stringify` would lose.

import { types } from "node:util";

import { hidesData, membersOf } from "./instances.js";
import { at, type Path } from "./paths.js";
import { hasFields, kindOf, lossOf } from "./values.js";

type Holder = Record<string, unknown>;

export function toJson(root: unknown): string {
  /** The objects that are being written, from the outermost, each with its key. */
  const open: { value: unknown; key: PropertyKey }[] = [];
  // The replacer gets each part after its `toJSON`.
  return JSON.stringify(root, function (this: Holder, name, value: unknown) {
    while (open.length > 0 && open.at(-1)!.value !== this) open.pop();
    const key = Array.isArray(this) ? Number(name) : name;
    const loss = value === null ? lossInNull(this[name]) : lossInJson(value);
    if (loss) {
      const path: Path = [...open.map((part) => part.key), key].slice(1);
      throw new TypeError(at(path, loss));
    }
    if (typeof value === "object" && value !== null) open.push({ value, key });
    return value;
  });
}

function lossInNull(original: unknown): string | undefined {
  return original !== null && kindOf(original) === "Date" ? "the date is invalid: send null or a valid one" : undefined;
}

function lossInJson(value: unknown): string | undefined {
  if (typeof value === "bigint" || typeof value === "symbol") return `JSON has no ${typeof value}: send it as a string`;
  if (typeof value === "number" && !Number.isFinite(value)) return `JSON has no ${value}: send null or a string`;
  if (typeof value !== "object" || value === null || Array.isArray(value)) return undefined;
  return hasFields(value) || !keepsData(value) ? lossOf(value) : undefined;
}

/** JSON has the items of a typed array under their indexes, and takes no notice of a class's `Symbol.toStringTag`. */
function keepsData(value: object): boolean {
  if (types.isTypedArray(value) || types.isStringObject(value) || types.isNumberObject(value) || types.isBooleanObject(value)) return true;
  return Object.keys(value).length > 0 && !membersOf(value).isBuiltIn && !hidesData(value);
}
