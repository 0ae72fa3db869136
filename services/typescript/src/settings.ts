// Turns a program's settings into the flags of `qmesh host`.

import { parse } from "node:path";

import { snakeCase } from "./names.js";
import { process } from "./process.js";

type Value = string | number;

/** Settings of the node, by the names of their flags: `{ dataDir: "state", with: ["maps"], workersTcp: true }`. */
export type Settings = Readonly<Record<string, Value | readonly Value[] | boolean | undefined>>;

/** A later value replaces an earlier one, however its name is spelled. `undefined` replaces nothing. */
export function merged(...layers: (Settings | undefined)[]): Settings {
  const entries = layers.flatMap((layer) => Object.entries(layer ?? {})).filter(([, value]) => value !== undefined);
  return Object.fromEntries(entries.map(([name, value]) => [snakeCase(name).replaceAll("_", "-"), value]));
}

function defaultName(): string {
  return parse(process.argv[1] ?? "").name || "node";
}

export function flags(settings: Settings): string[] {
  return Object.entries(merged({ defaultName: defaultName() }, settings)).flatMap(([name, value]) => {
    const flag = `--${name}`;
    if (value === false) return [];
    return value === true ? [flag] : [value].flat().map((item) => `${flag}=${item}`);
  });
}
