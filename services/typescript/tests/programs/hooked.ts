// A program with a hook of signal-exit, whose path is its first argument.

import { writeSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";

import { configure, map } from "@qmesh/node";

const library = createRequire(import.meta.url)(process.argv[2]);
const hook = () => (library.onExit ?? library)(() => void writeSync(1, "hook\n"));

if (process.argv.includes("script")) {
  hook();
  configure({ with: "maps" });
  await map("runs").add("count", 1);
  process.stdin.resume();
  console.log("ready");
} else {
  await import("./worker.js");
  hook();
  console.log("hooked");
}
