// Workflows and other offers when their node dies or ends.

import assert from "node:assert/strict";
import { once } from "node:events";
import process from "node:process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { client, configure, contract, leave, serve, workflow } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { Handover } from "./programs/contracts.js";
import { deferred, hosts, start, until } from "./support.js";

const Ping = contract("test.Ping", { ping: {} });

test("a run and its caller survive the node's death, and a warm-up is not repeated", async (t) => {
  t.mock.method(console, "error", () => {});
  const node = await testNode();
  t.after(() => node.close());
  const Job = workflow("test.Job", { output: z.array(z.string()) });
  const hanging = deferred();
  const counts = { warmUp: 0, first: 0, second: 0 };
  await serve(Ping, { ping() {} }, { warmUp: () => counts.warmUp++ });
  await serve(Job, async (flow) => {
    const first = await flow.step("first", () => `first ${++counts.first}`);
    const second = await flow.step("second", async ({ signal }) => {
      if (++counts.second === 1) await Promise.all([once(signal, "abort"), hanging.resolve()]);
      await client(Ping).ping();
      return `second ${counts.second}`;
    });
    return [first, second];
  });
  const result = (await Job.start("a")).result();
  await hanging.promise;
  process.kill(hosts(node.dataDir)[0], "SIGKILL");
  assert.deepEqual(await result, ["first 1", "second 2"]);
  assert.equal(counts.warmUp, 1);
});

test("a run and its caller survive the replacement of the only worker", async (t) => {
  const node = await testNode();
  await serve(Ping, { ping() {} });
  const startWorker = () => start(t, "programs/workflow.js", [], { QMESH_DATA_DIR: node.dataDir, QMESH_NAME: "test" });
  try {
    let worker = startWorker();
    await worker.says("ready");
    for (const signal of ["SIGTERM", "SIGKILL"] as const) {
      const old = worker;
      const run = await Handover.start(signal);
      const result = run.result({ timeout: 20_000 });
      await until("the run waits", async () => (await run.status()).status === "waiting");
      old.child.kill(signal);
      await old.exited;
      worker = startWorker();
      await worker.says("ready");
      await run.signal("go");
      assert.deepEqual(await result, [old.child.pid, worker.child.pid]);
    }
    worker.child.kill("SIGTERM");
    await worker.exited;
  } finally {
    // The workers' own hooks must run first.
    t.after(() => node.close());
  }
});

test("an offer that is accepted while the worker leaves does not start another node", async (t) => {
  const node = await testNode();
  t.after(() => node.close());
  await Promise.all([serve(Ping, { ping() {} }), leave()]);
  // This is longer than the delay before offers are repeated. `configure` throws if the process has a node.
  await sleep(100);
  configure({});
});
