// Writes JSON, and refuses what `JSON.stringify` would lose.

import { at, type Path } from "./paths.js";
import { lossOf } from "./values.js";

export function toJson(root: unknown): string {
  const paths = new Map<unknown, Path>();
  // The replacer gets each part after its `toJSON`.
  return JSON.stringify(root, function (this: unknown, key, value: unknown) {
    const parent = paths.get(this);
    const path = parent ? [...parent, Array.isArray(this) ? Number(key) : key] : [];
    const loss = lossInJson(value);
    if (loss) throw new TypeError(at(path, loss));
    if (typeof value === "object") paths.set(value, path);
    return value;
  });
}

function lossInJson(value: unknown): string | undefined {
  if (typeof value === "bigint") return "JSON has no bigint: send it as a string";
  if (typeof value === "number" && !Number.isFinite(value)) return `JSON has no ${value}: send null or a string`;
  return typeof value === "object" && value !== null && !Array.isArray(value) ? lossOf(value) : undefined;
}
