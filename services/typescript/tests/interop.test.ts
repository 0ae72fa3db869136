// The command, the gateway and generated clients.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import process from "node:process";
import { after, test } from "node:test";

import { binary, client, contract, serve, StatusError } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { bytes } from "@qmesh/node/zod";
import { z } from "zod";

import { path, qmesh, run } from "./support.js";

const probe = createServer().listen(0, "127.0.0.1");
await once(probe, "listening");
const gateway = `127.0.0.1:${(probe.address() as AddressInfo).port}`;
await once(probe.close(), "close");

const node = await testNode({ gateway, gatewayAllow: ["shop.Shelf/*", "shop.Relay/*"], withoutProof: "anonymous" });
after(() => node.close());

const Item = z.object({ name: z.string(), count: z.int(), serial: z.int64(), label: bytes() }).meta({ id: "Item" });
const findItem = { docs: "Finds an item.", input: z.object({ name: z.string().min(1), count: z.int().default(1) }), output: Item, reads: true };
const shelf = {
  findItem({ name, count }: { name: string; count: number }) {
    if (name === "fig") throw new StatusError("NOT_FOUND", "no fig");
    return { name, count, serial: 2n ** 60n, label: Uint8Array.of(1, 2, 3) };
  },
  clear() {},
};
let served = await serve(contract("shop.Shelf", { findItem, clear: {} }), shelf);
const PEAR = { name: "pear", count: 1, serial: "1152921504606846976", label: "AQID" };

const post = (route: string, body: object) =>
  fetch(`http://${gateway}/${route}`, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } });

test("qmesh call reaches a service, and reports outcomes", async () => {
  const find = (name: string) => qmesh(node.dataDir, "call", "shop.Shelf/FindItem", JSON.stringify({ name }));
  const [found] = await Promise.all([find("pear"), assert.rejects(find("fig"), { code: 4 })]);
  assert.deepEqual({ ...JSON.parse(found), serial: PEAR.serial }, { ...PEAR, label: [1, 2, 3] });
  assert.ok(found.includes(PEAR.serial));
});

test("the gateway serves JSON and GraphQL", async () => {
  assert.deepEqual(await (await post("shop.Shelf/FindItem", { name: "pear" })).json(), PEAR);
  assert.equal((await post("shop.Shelf/FindItem", { name: "fig" })).status, 404);
  assert.equal((await post("shop.Shelf/FindItem", { name: "" })).status, 400);
  const query = '{ shopShelf_findItem(name: "pear") { name serial label } }';
  assert.deepEqual(await (await post("graphql", { query })).json(), { data: { shopShelf_findItem: { name: "pear", serial: PEAR.serial, label: "AQID" } } });
  assert.deepEqual(await (await post("graphql", { query: "mutation { shopShelf_clear }" })).json(), { data: { shopShelf_clear: true } });
});

test("the gateway withholds a relayed failure, and shows a relayed declared error", async (t) => {
  const Relay = contract("shop.Relay", { fail: { input: z.object({ hops: z.int(), isDeclared: z.boolean() }) } });
  const relay = await serve(Relay, {
    async fail({ hops, isDeclared }): Promise<void> {
      if (hops === 0) throw isDeclared ? new StatusError("UNKNOWN", "no stock") : new RangeError();
      await client(Relay).fail({ hops: hops - 1, isDeclared });
    },
  });
  t.after(() => relay.close());
  await assert.rejects(client(Relay).fail({ hops: 2, isDeclared: false }), /RangeError/);
  assert.match(await (await post("shop.Relay/Fail", { hops: 2, isDeclared: true })).text(), /no stock/);
  assert.match(await (await post("shop.Relay/Fail", { hops: 2, isDeclared: false })).text(), /^(?!.*RangeError).*error id/s);
});

test("generated types fit a Rust service and a Node service", async (t) => {
  const echo = spawn(binary(), ["serve", "echo.Echo", "--data-dir", node.dataDir], { stdio: "ignore" });
  t.after(() => (echo.kill(), once(echo, "exit")));
  await client("echo.Echo").say({ text: "are you there?" }, { timeout: 30_000 });
  const types = await Promise.all(["echo.Echo", "shop.Shelf"].map((name) => qmesh(node.dataDir, "contract", "show", name, "--as", "ts")));
  assert.match(types[1], /Finds an item/);
  await writeFile(path("generated/echo.ts"), types[0]);
  await writeFile(path("generated/shelf.ts"), types[1]);
  await run(path("../../../../node_modules/.bin/tsc"), ["--project", path("generated")]).catch((error) => assert.fail(error.stdout));
  await (await import(path("generated/caller.js"))).check();
});

test("contract check finds a removed method", async () => {
  await qmesh(node.dataDir, "contract", "export", "shop.Shelf");
  await qmesh(node.dataDir, "contract", "check");
  await served.close();
  served = await serve(contract("shop.Shelf", { findItem }), shelf);
  await assert.rejects(qmesh(node.dataDir, "contract", "check"), (error: any) => /clear/i.test(error.stdout + error.stderr));
});

test("the package's command runs the binary, or says what is missing", async () => {
  const command = path("../bin/qmesh.js");
  assert.match((await run(process.execPath, [command, "--version"])).stdout, /^qmesh /);
  await assert.rejects(run(process.execPath, [command, "--no-such-flag"]), { code: 2 });
  const env = { ...process.env, QMESH_BINARY: "" };
  await assert.rejects(run(process.execPath, [command], { env }), { code: 1, stderr: /install @qmesh\/cli-.*QMESH_BINARY/ });
});
