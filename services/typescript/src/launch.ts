// Runs `qmesh host`, which finds the program's node or becomes it.

import { spawn } from "node:child_process";

import { binary } from "./binary.js";

/** The line that the command prints. */
export interface Address {
  unix?: string;
  tcp?: string;
  token: string;
  pid: number;
}

export interface Command {
  flags: string[];
  /** The default is the worker's environment. */
  env?: Record<string, string | undefined>;
}

export function launch({ flags, env }: Command): Promise<Address> {
  return new Promise((resolve, reject) => {
    const path = binary();
    const child = spawn(path, ["host", ...flags], { stdio: ["ignore", "pipe", "inherit"], detached: true, windowsHide: true, env });
    let output = "";
    child.on("error", (cause) => reject(new Error(`cannot run ${path}: ${cause.message}`, { cause })));
    child.on("close", (code, signal) => reject(new Error(`qmesh host ended with ${signal ?? `code ${code}`}; see standard error`)));
    child.stdout.setEncoding("utf8").on("data", (text: string) => {
      output += text;
      if (!output.includes("\n")) return;
      child.stdout.destroy();
      child.unref();
      try {
        resolve(JSON.parse(output.slice(0, output.indexOf("\n"))));
      } catch (cause) {
        reject(new Error(`${path} printed no address; is it the qmesh command?`, { cause }));
      }
    });
  });
}
