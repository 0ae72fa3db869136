// Finds the `qmesh` command.

import { createRequire } from "node:module";
import { dirname, join } from "node:path";

import { process } from "./process.js";

/** Returns the path of the `qmesh` command: `QMESH_BINARY`, or else the one in this platform's package. */
export function binary(): string {
  if (process.env.QMESH_BINARY) return process.env.QMESH_BINARY;
  const name = `@qmesh/cli-${process.platform}-${process.arch}`;
  try {
    const manifest = createRequire(import.meta.url).resolve(`${name}/package.json`);
    return join(dirname(manifest), "bin", process.platform === "win32" ? "qmesh.exe" : "qmesh");
  } catch (cause) {
    throw new Error(`the qmesh command is missing: install ${name}, or set QMESH_BINARY to its path`, { cause });
  }
}
