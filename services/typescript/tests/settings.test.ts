// How several calls of `configure` combine.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import process from "node:process";
import { test } from "node:test";

import { configure, leave, map } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { temporaryDirectory } from "./support.js";

// A lost setting must not put a data directory into the checkout.
process.chdir(temporaryDirectory());

test("a later configure keeps the settings that it does not name", async (t) => {
  t.after(leave);
  const dataDir = temporaryDirectory();
  configure({ dataDir: temporaryDirectory(), name: "first", noSuchSetting: true });
  configure({ data_dir: dataDir, with: "maps" });
  configure({ name: "shop", with: undefined, noSuchSetting: false });
  assert.equal(await map("runs").add("count", 1, { timeout: 5000 }), 1);
  assert.deepEqual(readdirSync(`${dataDir}/nodes`), ["shop"]);
});

test("the settings of a node that the worker has left do not reach the next one", async (t) => {
  t.after(leave);
  configure({ dataDir: temporaryDirectory(), name: "first", with: "maps" });
  await map("runs").add("count", 1);
  await leave();
  const dataDir = temporaryDirectory();
  configure({ dataDir, with: "maps" });
  await map("runs").add("count", 1);
  assert.deepEqual(readdirSync(`${dataDir}/nodes`), ["settings.test"]);
});

test("a program's configure does not move a test node out of its directory", async (t) => {
  const node = await testNode();
  t.after(node.close);
  const volume = temporaryDirectory();
  configure({ dataDir: volume, name: "shop" });
  await map("runs").add("count", 1, { timeout: 5000 });
  assert.deepEqual(readdirSync(`${node.dataDir}/nodes`), ["shop"]);
  assert.deepEqual(readdirSync(volume), []);
});
