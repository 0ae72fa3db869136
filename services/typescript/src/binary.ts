// Finds the `qmesh` command.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";

import { origin } from "./origin.js";
import { process } from "./process.js";

/** Returns the path of the `qmesh` command: `QMESH_BINARY`, or else the one in this platform's package. */
export function binary(): string {
  if (process.env.QMESH_BINARY) return process.env.QMESH_BINARY;
  const names = packageNames();
  let cause: unknown;
  for (const name of names) {
    try {
      return join(dirname(manifestOf(name)), "bin", process.platform === "win32" ? "qmesh.exe" : "qmesh");
    } catch (error) {
      cause ??= error;
    }
  }
  throw new Error(
    `the qmesh command is missing: install ${names[0]}, which is not on npm, by running ` +
      "services/cli/release/install_npm.py of qmesh's checkout in this project, or set QMESH_BINARY to its path",
    { cause },
  );
}

function manifestOf(name: string): string {
  const here = createRequire(origin);
  try {
    return here.resolve(`${name}/package.json`);
  } catch {
    // A bundle is outside this package, and pnpm shows a dependency only to the package that names it.
    return createRequire(here.resolve("@qmesh/node/package.json")).resolve(`${name}/package.json`);
  }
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
