// Serves a workflow that tells which workers have run its steps.

import process from "node:process";

import { serve } from "@qmesh/node";

import { Handover } from "./contracts.js";

await serve(Handover, async (flow) => {
  const first = await flow.step("first", () => process.pid);
  await flow.signal("go");
  return [first, await flow.step("second", () => process.pid)];
});
console.log("ready");
