// Turns a program's settings into the flags of `qmesh host`.

import { parse } from "node:path";

import { snakeCase } from "./names.js";
import { process } from "./process.js";

type Value = string | number;

/** Settings of the node, by the names of their flags: `{ dataDir: "state", with: ["maps"], workersTcp: true }`. */
export type Settings = Readonly<Record<string, Value | readonly Value[] | boolean | undefined>>;

export function flags(settings: Settings): string[] {
  const defaultName = parse(process.argv[1] ?? "").name || "node";
  return Object.entries({ defaultName, ...settings } as Settings).flatMap(([name, value]) => {
    const flag = `--${snakeCase(name).replaceAll("_", "-")}`;
    if (value === undefined || value === false) return [];
    return value === true ? [flag] : [value].flat().map((item) => `${flag}=${item}`);
  });
}
