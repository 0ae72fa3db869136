// Starts the programs that a test needs, and stops them when the test ends.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { after } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";

/** @import { AddressInfo } from "node:net" */

export const repository = fileURLToPath(new URL("../../../..", import.meta.url));
/** Resolves third-party packages through NODE_PATH, which `import` ignores. */
export const require = createRequire(import.meta.url);
/** A directory that is removed at the end. */
export const scratch = mkdtempSync(join(tmpdir(), "qmesh-"));

/** @type {Program[]} */
const started = [];
after(async () => {
  await Promise.all(started.map((program) => program.stop("SIGKILL")));
  rmSync(scratch, { recursive: true, maxRetries: 10 });
});

/** A file in the directory of the built programs, which is the script's argument. @param {string} name */
export function built(name) {
  if (!process.argv[2]) throw new Error("name the directory of the built programs, such as target/debug");
  return resolve(process.argv[2], name);
}

export class Program {
  /** Standard output and standard error so far. */
  output = "";
  #child;
  #exit;

  /** @param {string} command @param {string[]} parameters */
  constructor(command, ...parameters) {
    this.#child = spawn(command, parameters, { cwd: scratch });
    this.#exit = once(this.#child, "exit");
    for (const stream of [this.#child.stdout, this.#child.stderr]) stream.on("data", (text) => (this.output += text));
    started.push(this);
  }

  /** Waits until the output matches. @param {RegExp} pattern */
  says(pattern) {
    return until(() => this.output.match(pattern), () => `${pattern} in: ${this.output}`);
  }

  get id() {
    return this.#child.pid;
  }

  /** @param {NodeJS.Signals} signal */
  signal(signal) {
    this.#child.kill(signal);
  }

  /** @param {NodeJS.Signals} signal */
  async stop(signal) {
    this.#child.kill(signal);
    await this.#exit;
  }
}

/**
 * Waits until `look` returns something, for 30 s at most.
 * @template T
 * @param {() => T | Promise<T>} look @param {() => string} what
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(look, what = () => String(look)) {
  for (const deadline = performance.now() + 30_000; performance.now() < deadline; await setTimeout(25)) {
    const seen = await look();
    if (seen) return seen;
  }
  throw new Error(`waited in vain for ${what()}`);
}

export async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = /** @type {AddressInfo} */ (server.address());
  await once(server.close(), "close");
  return port;
}
