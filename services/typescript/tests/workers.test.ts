// Several workers of one node.

import assert from "node:assert/strict";
import { request } from "node:http";
import { test } from "node:test";

import { client, consume, send } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { Probe } from "./programs/contracts.js";
import { hosts, start, temporaryDirectory, until } from "./support.js";

test("a blocked worker gets no calls, and keeps its lease", async (t) => {
  const node = await testNode();
  await send("other", "starts the node");
  const env = { QMESH_DATA_DIR: node.dataDir, QMESH_NAME: "test" };
  const [blocked, free] = [start(t, "programs/worker.js", ["consumer"], env), start(t, "programs/worker.js", [], env)];
  t.after(() => node.close());
  await Promise.all([blocked.says("ready"), free.says("ready")]);

  await send("jobs", "slow");
  assert.equal(await blocked.says("blocked"), "1");
  const since = Date.now();
  const stolen: unknown[] = [];
  const rival = await consume("jobs", (message) => stolen.push(message));
  const pids = () => Promise.all(Array.from({ length: 16 }, () => client(Probe).pid({}, { timeout: 500 }).catch(() => 0)));
  await until("only the free worker gets calls", async () => (await pids()).every((pid) => pid === free.child.pid));
  await until("three leases have passed", () => Date.now() - since > 3000);
  assert.deepEqual(new Set(await pids()), new Set([free.child.pid]));

  blocked.child.stdin.write("\n");
  await until("the worker is back in use", async () => (await pids()).includes(blocked.child.pid!));
  await rival.close();
  assert.deepEqual(stolen, []);
});

test("Express under cluster replaces its workers under load, and fails no call", async (t) => {
  const dataDir = temporaryDirectory();
  const web = start(t, "../../../examples/typescript/web.js", [], { QMESH_DATA_DIR: dataDir, PORT: "0" });
  const port = await web.says("listening on");
  // A connection for each request, because a server that closes an idle one races with its next request.
  const post = (customer: string) =>
    new Promise<string>((resolve, reject) => {
      const sent = request({ host: "127.0.0.1", port, method: "POST", path: `/carts/${customer}/pear`, agent: false });
      sent.on("response", (response) => response.setEncoding("utf8").once("data", resolve)).on("error", reject).end();
    });

  let isReplaced = false;
  const load = ["ada", "bob", "cy", "di"].map(async (customer) => {
    for (let count = 1; !isReplaced; count++) assert.equal(await post(customer), String(120 * count));
  });
  await post("first");
  const before = hosts(dataDir);
  web.child.kill("SIGHUP");
  await Promise.all([...load, web.says("replaced").finally(() => (isReplaced = true))]);
  assert.deepEqual(hosts(dataDir), before);

  web.child.kill("SIGTERM");
  assert.equal(await web.exited, 0);
  await until("the node has ended", () => hosts(dataDir).length === 0);
});
