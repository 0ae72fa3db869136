// Workflows and other offers when their node dies or ends, and on a node that is too old for them.

import assert from "node:assert/strict";
import { once } from "node:events";
import process from "node:process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { client, configure, contract, Entity, find, leave, sendAfterCommit, serve, workflow } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { Session } from "../dist/session.js";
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

test("what an older node lacks is refused with a remedy", async (t) => {
  t.mock.method(console, "error", () => {});
  const { welcome } = Session.prototype;
  t.mock.method(Session.prototype, "welcome", function (this: Session, connection: Parameters<Session["welcome"]>[0]) {
    connection.features = [];
    welcome.call(this, connection);
  });
  const node = await testNode();
  t.after(() => node.close());
  const lacks = (feature: string) => ({ message: new RegExp(`does not support ${feature}.*: stop all processes`) });
  const Empty = contract("test.Empty", {});
  const State = z.object({ city: z.string().default("") });
  class Scheduled extends Entity(State, { schedules: { reset: { cron: "0 3 * * *" } } }) {
    reset() {}
  }
  class Sender extends Entity(State) {
    ping() {
      sendAfterCommit("box", "text");
    }
  }

  await assert.rejects(serve(workflow("test.Job"), () => {}), lacks("workflows"));
  await assert.rejects(workflow("test.Job").start("a"), lacks("workflows"));
  await assert.rejects(find(Empty, "city", "Oslo").page(1), lacks("indexes"));
  await assert.rejects(serve(Empty, Entity(State, { indexes: { city: "city" } })), lacks("indexes"));
  await assert.rejects(serve(Empty, Scheduled), lacks("schedules"));
  await assert.rejects(serve(Empty, {}, { warmUp() {} }), lacks("warmUp"));
  await assert.rejects(serve(contract("test.Data", { ping: { errorData: z.string() } }), { ping() {} }), lacks("errorData"));
  await serve(Ping, Sender);
  await assert.rejects(client(Ping, { key: "k" }).ping(), lacks("sendAfterCommit"));
});

test("an offer that is accepted while the worker leaves does not start another node", async (t) => {
  const node = await testNode();
  t.after(() => node.close());
  await Promise.all([serve(Ping, { ping() {} }), leave()]);
  // This is longer than the delay before offers are repeated. `configure` throws if the process has a node.
  await sleep(100);
  configure({});
});
