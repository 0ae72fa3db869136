// The installed package under `require`, in bundles, and in Jest.

import assert from "node:assert/strict";
import { cpSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { test } from "node:test";

import { binary } from "@qmesh/node";

import { path, run, temporaryDirectory, tool } from "./support.js";

const SCRIPT = `
  import { configure, map } from "@qmesh/node";
  configure({ with: "maps" });
  map("runs").add("count", 1).then((count) => console.log(String(count)));
`;

const JEST_TEST = `
  const { setTimeout: sleep } = require("node:timers/promises");
  const { client, contract, Entity, serve, workflow } = require("@qmesh/node");
  const { testNode } = require("@qmesh/node/testing");
  const { bytes } = require("@qmesh/node/zod");
  const { z } = require("zod");
  require("@qmesh/node/express");

  const Files = contract("test.Files", {
    add: { input: z.object({ data: bytes() }), output: z.object({ sizes: z.array(z.int32()) }) },
    later: { output: z.string() },
  });
  class Sizes extends Entity(z.object({ sizes: z.array(z.int32()).default([]) })) {
    add({ data }) {
      this.state.sizes.push(data.length);
      return this.state;
    }
    // Node's own promises come from outside Jest's realm.
    later() {
      return sleep(1, "done");
    }
  }

  let node;
  beforeAll(async () => {
    node = await testNode();
    await serve(Files, Sizes);
  }, 60000);
  afterAll(() => node.close(), 60000);

  test("an entity answers", async () => {
    const files = client(Files, { key: "k" });
    await files.add({ data: Buffer.from("a") });
    expect(await files.add({ data: new Uint8Array(2) })).toStrictEqual({ sizes: [1, 2] });
    expect(await files.later()).toBe("done");
  }, 60000);

  test("a workflow runs", async () => {
    const Job = workflow("test.Job", { output: z.array(z.object({ text: z.string() })) });
    await serve(Job, async (flow) => {
      const declined = (async () => await flow.step("declined", () => Promise.reject(new Error("no")), { attempts: 1 }))();
      const slept = await flow.step("slept", () => sleep(20, { text: "done" }));
      return [slept, await declined.catch((error) => ({ text: error.reason }))];
    });
    expect(await (await Job.start("a")).result()).toEqual([{ text: "done" }, { text: "error" }]);
  }, 60000);
`;

/** Installs the package beside `files`. If `isNested`, only the package can resolve its command, as with pnpm. */
function project(files: Record<string, string>, { isNested = false } = {}) {
  const root = temporaryDirectory();
  const library = join(root, "node_modules/@qmesh/node");
  for (const name of ["package.json", "dist"]) cpSync(path(`../${name}`), join(library, name), { recursive: true });
  for (const name of ["msgpackr", "zod"]) symlinkSync(path(`../../../../node_modules/${name}`), join(root, "node_modules", name));
  const command = join(isNested ? library : root, `node_modules/@qmesh/cli-${process.platform}-${process.arch}`);
  mkdirSync(join(command, "bin"), { recursive: true });
  writeFileSync(join(command, "package.json"), "{}");
  symlinkSync(binary(), join(command, "bin/qmesh"));
  for (const [name, text] of Object.entries({ "package.json": "{}", ...files })) writeFileSync(join(root, name), text);
  const env = { PATH: `${dirname(process.execPath)}:${process.env.PATH}`, QMESH_DATA_DIR: join(root, "data") };
  return async (file: string, ...args: string[]) => (await run(file, args, { cwd: root, env })).stdout.trim();
}

for (const [format, output, isNested] of [["cjs", "out/app.cjs", false], ["cjs", "out/app.cjs", true], ["esm", "out/app.mjs", true]] as const) {
  test(`a bundle finds the installed command (${format}, ${isNested ? "nested" : "hoisted"})`, async () => {
    const inProject = project({ "app.mjs": SCRIPT }, { isNested });
    await inProject(tool(".bin/esbuild"), "app.mjs", "--bundle", "--platform=node", `--format=${format}`, `--outfile=${output}`);
    assert.equal(await inProject("node", output), "1");
  });
}

test("import and require share one worker, also in a bundle", async () => {
  const inProject = project({
    "app.mjs": `import { leave } from "@qmesh/node"; import other from "./other.cjs"; console.log(leave === other.leave);`,
    "other.cjs": `module.exports = { leave: require("@qmesh/node").leave };`,
  });
  await inProject(tool(".bin/esbuild"), "app.mjs", "--bundle", "--platform=node", "--outfile=bundle.cjs");
  assert.equal(await inProject("node", "bundle.cjs"), "true");
  if ("require_module" in process.features && process.features.require_module) assert.equal(await inProject("node", "app.mjs"), "true");
});

test("Jest runs a test with its defaults", async () => {
  const inProject = project({ "files.test.js": JEST_TEST });
  await inProject(tool(".bin/jest"), "--cacheDirectory", temporaryDirectory());
});
