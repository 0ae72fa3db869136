// Finds the `qmesh` command.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";

import { process } from "./process.js";

/** Returns the path of the `qmesh` command: `QMESH_BINARY`, or else the one in this platform's package. */
export function binary(): string {
  if (process.env.QMESH_BINARY) return process.env.QMESH_BINARY;
  const names = packageNames();
  let cause: unknown;
  for (const name of names) {
    try {
      const manifest = createRequire(import.meta.url).resolve(`${name}/package.json`);
      return join(dirname(manifest), "bin", process.platform === "win32" ? "qmesh.exe" : "qmesh");
    } catch (error) {
      cause ??= error;
    }
  }
  throw new Error(`the qmesh command is missing: install ${names[0]}, or set QMESH_BINARY to its path`, {
    cause,
  });
}

/** The packages for this platform, the best first. Some package managers install those for both C libraries. */
function packageNames(): string[] {
  const name = `@qmesh/cli-${process.platform}-${process.arch}`;
  if (process.platform !== "linux") return [name];
  const muslLoader = `/lib/ld-musl-${process.arch === "arm64" ? "aarch64" : "x86_64"}.so.1`;
  // A system with glibc may have musl too, but only glibc has this cache.
  const isMusl = existsSync(muslLoader) && !existsSync("/etc/ld.so.cache");
  return isMusl ? [`${name}-musl`, name] : [name, `${name}-musl`];
}
