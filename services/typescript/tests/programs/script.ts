// A script that only calls, and closes nothing.

import process from "node:process";

import { configure, map } from "@qmesh/node";

configure({ with: ["maps"] });
if (!process.argv.includes("idle")) console.log("run", await map("runs").add("count", 1));
if (process.argv.includes("stay")) process.stdin.resume();
