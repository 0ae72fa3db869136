// A script that only calls, and closes nothing.

import process from "node:process";

import { client, configure } from "@qmesh/node";

configure({ with: ["echo"] });
if (!process.argv.includes("idle")) console.log(await client("echo.Echo").say({ text: "hello" }));
if (process.argv.includes("stay")) process.stdin.resume();
