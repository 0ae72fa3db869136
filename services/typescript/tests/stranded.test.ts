// A program whose earlier settings used to be discarded does not start without its state.

import assert from "node:assert/strict";
import { mkdirSync, renameSync } from "node:fs";
import process from "node:process";
import { test, type TestContext } from "node:test";

import { configure, leave, type Settings } from "@qmesh/node";
import { z } from "zod";

import { cell } from "./cell.js";
import { temporaryDirectory } from "./support.js";

/** Starts a node with these calls of `configure`, runs one turn, and returns the state that it saw. */
async function run(calls: Settings[], state?: object): Promise<unknown> {
  for (const settings of calls) configure(settings);
  try {
    return await (await cell(z.object({ cents: z.int().default(0) }), {}, "shop.Till")).turn(state);
  } finally {
    await leave();
  }
}

function inNewDirectory(t: TestContext): void {
  const previous = process.cwd();
  process.chdir(temporaryDirectory());
  t.after(() => process.chdir(previous));
}

test("state in the default directory is not left behind", async (t) => {
  inNewDirectory(t);
  await run([{ name: "shop" }], { cents: 5 });
  const calls = [{ dataDir: "volume" }, { name: "shop" }];
  await assert.rejects(run(calls), /state in .*\.qmesh.nodes.shop.state-.*\(dataDir\).*move the contents of .*\.qmesh to .*volume,/);

  renameSync(".qmesh", "volume");
  assert.deepEqual(await run(calls), { cents: 5 });
});

test("state under the script's name is not left behind", async (t) => {
  inNewDirectory(t);
  await run([{ dataDir: "volume" }], { cents: 5 });
  const calls = [{ name: "shop" }, { dataDir: "volume" }];
  await assert.rejects(run(calls), /state in .*stranded\.test.*\(name\).*move the .db files/);

  mkdirSync("volume/nodes/shop");
  renameSync("volume/nodes/stranded.test/state-shop.Till.db", "volume/nodes/shop/state-shop.Till.db");
  assert.deepEqual(await run(calls), { cents: 5 });
});
