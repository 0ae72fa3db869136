// Programs, commands and waits for the tests.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { binary } from "@qmesh/node";

export const run = promisify(execFile);

export function path(relative: string): string {
  return fileURLToPath(new URL(relative, import.meta.url));
}

/** The path of a file among the packages of `tests/tools`. */
export function tool(file: string): string {
  return path(`../../../../ecosystem/node_modules/${file}`);
}

export async function qmesh(dataDir: string, ...args: string[]): Promise<string> {
  const env = { ...process.env, QMESH_DATA_DIR: dataDir };
  return (await run(binary(), args, { cwd: dataDir, env })).stdout.trim();
}

export function deferred<T = void>(): { promise: Promise<T>; resolve: (value: T) => void } {
  let resolve!: (value: T) => void;
  return { promise: new Promise<T>((settle) => (resolve = settle)), resolve };
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

/** Polls a condition for which there is no event. */
export async function until(what: string, holds: () => unknown): Promise<void> {
  const deadline = Date.now() + 20_000;
  while (!(await holds())) {
    assert.ok(Date.now() < deadline, `timed out waiting until ${what}`);
    await sleep(20);
  }
}

/** The ids of the live `qmesh host` processes of a data directory. */
export function hosts(dataDir: string): number[] {
  return readdirSync("/proc").map(Number).filter((pid) => {
    try {
      const [command, environment] = ["cmdline", "environ"].map((file) => readFileSync(`/proc/${pid}/${file}`, "utf8").split("\0"));
      return command[1] === "host" && (command.includes(`--data-dir=${dataDir}`) || environment.includes(`QMESH_DATA_DIR=${dataDir}`));
    } catch {
      return false;
    }
  });
}

export type Program = ReturnType<typeof start>;

/** Starts a script, which is killed at the end of the test. */
export function start(t: TestContext, script: string, args: string[], env: Record<string, string>) {
  const child = spawn(process.execPath, [path(script), ...args], { stdio: ["pipe", "pipe", "inherit"], env: { ...process.env, ...env } });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const exited = once(child, "exit").then(([code, signal]) => (signal ?? code) as number | string);
  t.after(() => (child.kill("SIGKILL"), exited));
  return {
    child,
    exited,
    /** Waits for a line with this start, and returns its rest. */
    async says(prefix: string): Promise<string> {
      for (;;) {
        const line = await lines.next();
        assert.ok(!line.done, `${script} ended without printing ${prefix}`);
        if (line.value.startsWith(prefix)) return line.value.slice(prefix.length).trim();
      }
    },
  };
}

const directories: string[] = [];
process.on("exit", () => directories.forEach((directory) => rmSync(directory, { recursive: true, force: true, maxRetries: 5 })));

export function temporaryDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), "qmesh-"));
  directories.push(directory);
  return directory;
}
