#!/usr/bin/env node
// Runs the `qmesh` command of this platform.

import { spawn } from "node:child_process";
import process from "node:process";

import { binary } from "../dist/binary.js";

function fail(error) {
  console.error(`qmesh: ${error.message}`);
  process.exit(1);
}

try {
  const child = spawn(binary(), process.argv.slice(2), { stdio: "inherit" });
  // A terminal sends SIGINT to both processes, and a second signal would cut a node's drain short.
  process.on("SIGINT", () => process.stdin.isTTY || child.kill("SIGINT"));
  for (const signal of ["SIGTERM", "SIGHUP"]) process.on(signal, () => child.kill(signal));
  child.on("error", fail);
  child.on("exit", (code, signal) => {
    process.exitCode = code ?? 1;
    if (signal) process.removeAllListeners(signal).kill(process.pid, signal);
  });
} catch (error) {
  fail(error);
}
