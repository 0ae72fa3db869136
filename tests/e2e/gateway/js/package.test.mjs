// The package of services/js as users get it: its size, its declarations, and the types that contracts become.
//
//     node tests/e2e/gateway/js/package.test.mjs PATH_OF_TSC

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import process from "node:process";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { gzipSync } from "node:zlib";

import { repository, require, scratch } from "./programs.mjs";

const folder = join(repository, "services/js");
const contents = (/** @type {string} */ path) => readdirSync(path).map((name) => [name, readFileSync(join(path, name), "utf8")]);

/** @param {string[]} parameters */
function tsc(...parameters) {
  assert.ok(process.argv[2], "name the path of tsc");
  const { status, stdout } = spawnSync(resolve(process.argv[2]), parameters, { cwd: scratch, encoding: "utf8" });
  return { status, stdout };
}

test("the main entry's modules have less than 15 kB when each is compressed, comments included, and replicas less than 5 kB", (t) => {
  const { "replicas.js": replicas, ...main } = Object.fromEntries(contents(join(folder, "src")));
  const bytes = Object.values(main).reduce((sum, source) => sum + gzipSync(source).length, 0);
  t.diagnostic(`${bytes} bytes`);
  assert.ok(bytes < 15_000, `${bytes} bytes`);
  assert.ok(gzipSync(replicas).length < 5000);
});

test("the sources pass tsc, and the declarations are those of the sources", () => {
  assert.deepEqual(tsc("--project", folder, "--outDir", "types"), { status: 0, stdout: "" });
  assert.deepEqual(contents(join(folder, "types")), contents(join(scratch, "types")), "run: tsc --project services/js");
});

test("the page of the example passes tsc", () => {
  assert.deepEqual(tsc("--project", join(repository, "examples/web")), { status: 0, stdout: "" });
});

test("the page of the editor passes tsc", () => {
  const paths = { "@qmesh/client/replicas": [join(folder, "types/replicas.d.ts")], "*": [join(require.resolve("yjs/package.json"), "../../*")] };
  const compilerOptions = { paths, allowJs: true, checkJs: true, strict: true, noEmit: true, skipLibCheck: true, module: "preserve", target: "es2022", types: [] };
  writeFileSync(join(scratch, "editor.json"), JSON.stringify({ compilerOptions, include: [join(repository, "examples/editor/page")] }));
  assert.deepEqual(tsc("--project", "editor.json"), { status: 0, stdout: "" });
});

test("these tests pass tsc", () => {
  const packages = join(require.resolve("@types/node/package.json"), "../../..");
  const found = { typeRoots: [join(packages, "@types")], types: ["node"], paths: { "*": [join(packages, "*")] } };
  const compilerOptions = { ...found, allowJs: true, checkJs: true, strict: true, noEmit: true, skipLibCheck: true, module: "preserve", target: "es2022" };
  writeFileSync(join(scratch, "tests.json"), JSON.stringify({ compilerOptions, include: [join(repository, "tests/e2e/gateway/js")] }));
  assert.deepEqual(tsc("--project", "tests.json"), { status: 0, stdout: "" });
});

test("publint finds nothing", async () => {
  const { publint } = await import(pathToFileURL(require.resolve("publint")).href);
  assert.deepEqual((await publint({ pkgDir: folder, pack: "npm", strict: true, level: "warning" })).messages, []);
});

test("the installed package needs no other, right uses of a contract compile, and wrong ones do not", () => {
  const run = (/** @type {string} */ command, /** @type {string[]} */ ...parameters) => execFileSync(command, parameters, { cwd: scratch, encoding: "utf8" });
  writeFileSync(join(scratch, "package.json"), '{ "type": "module" }');
  run("npm", "install", "--offline", "--install-links", "--no-audit", "--no-fund", folder);
  assert.deepEqual(readdirSync(join(scratch, "node_modules")).filter((name) => !name.startsWith(".")), ["@qmesh"]);
  const exported = run(process.execPath, "--input-type=module", "--eval", 'console.log(...Object.keys(await import("@qmesh/client")))');
  assert.equal(exported, "Connection QmeshError client defaultConnection\n");

  // A test of qmesh-schema keeps `contracts.ts` equal to what `qmesh_schema::typescript` writes.
  cpSync(join(repository, "services/schema/tests/typescript"), scratch, { recursive: true });
  const options = ["--strict", "--noEmit", "--erasableSyntaxOnly", "--verbatimModuleSyntax", "--module", "nodenext", "--target", "es2022"];
  assert.deepEqual(tsc(...options, "use.ts"), { status: 0, stdout: "" });

  const lines = readFileSync(join(scratch, "use.ts"), "utf8").split("\n");
  const marked = lines.flatMap((line, index) => (line.includes("// @ts-expect-error") ? [index + 2] : []));
  writeFileSync(join(scratch, "wrong.ts"), lines.join("\n").replaceAll("@ts-expect-error", ""));
  const failed = [...tsc(...options, "wrong.ts").stdout.matchAll(/^wrong\.ts\((\d+),/gm)].map(([, line]) => Number(line));
  assert.ok(marked.length >= 10);
  assert.deepEqual([...new Set(failed)], marked);
});
