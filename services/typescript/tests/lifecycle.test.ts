// How programs start and end.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import process from "node:process";
import { test } from "node:test";
import { clearInterval, setInterval } from "node:timers";

import { client, configure, leave } from "@qmesh/node";

import { Counter, Probe } from "./programs/contracts.js";
import { hosts, start, temporaryDirectory, until } from "./support.js";

test("a script starts a node only to call, and ends with it", async (t) => {
  const env = { QMESH_DATA_DIR: temporaryDirectory() };
  assert.equal(await start(t, "programs/script.js", ["idle"], env).exited, 0);
  assert.deepEqual(readdirSync(env.QMESH_DATA_DIR), []);

  const script = start(t, "programs/script.js", [], env);
  assert.equal(await script.says("run"), "1");
  assert.equal(await script.exited, 0);
  assert.deepEqual(hosts(env.QMESH_DATA_DIR), []);
  assert.deepEqual(readdirSync(`${env.QMESH_DATA_DIR}/nodes`), ["script"]);

  const interrupted = start(t, "programs/script.js", ["stay"], env);
  assert.equal(await interrupted.says("run"), "2");
  assert.equal(hosts(env.QMESH_DATA_DIR).length, 1);
  interrupted.child.kill("SIGINT");
  assert.equal(await interrupted.exited, "SIGINT");
  assert.deepEqual(hosts(env.QMESH_DATA_DIR), []);
});

test("a node that cannot start fails the call as not sent", async () => {
  configure({ dataDir: temporaryDirectory(), noSuchSetting: true });
  await assert.rejects(client(Probe).pid(), { outcome: "notSent", reason: "unavailable", message: /qmesh host ended/ });
});

test("signals let handlers finish, and leave a program's own listener in charge", async (t) => {
  const dataDir = temporaryDirectory();
  configure({ dataDir, name: "worker" });
  t.after(leave);
  for (const [signal, mode, code] of [["SIGTERM", "", 0], ["SIGINT", "", 0], ["SIGTERM", "own-handler", 7]] as const) {
    const worker = start(t, "programs/worker.js", [mode], { QMESH_DATA_DIR: dataDir });
    await worker.says("ready");
    const call = client(Probe).wait();
    await worker.says("waiting");
    worker.child.kill(signal);
    if (mode) await worker.says("own handler");
    await until("it gets no more calls", () => client(Probe).pid({}, { timeout: 200 }).then(() => false, () => true));
    worker.child.stdin.write("\n");
    assert.equal(await call, "finished");
    assert.equal(await worker.exited, code);
  }
});

test("a repeated signal ends the drain only after half a second", async (t) => {
  const dataDir = temporaryDirectory();
  configure({ dataDir, name: "worker" });
  t.after(leave);
  const worker = start(t, "programs/worker.js", [], { QMESH_DATA_DIR: dataDir });
  await worker.says("ready");
  const failed = assert.rejects(client(Probe).wait());
  await worker.says("waiting");
  const began = Date.now();
  const signals = setInterval(() => worker.child.kill("SIGTERM"), 20);
  t.after(() => clearInterval(signals));
  assert.equal(await worker.exited, "SIGTERM");
  assert.ok(Date.now() - began >= 500);
  await failed;
});

for (const transport of ["unix", "tcp"]) {
  test(`kill -9 of a worker or the node loses nothing confirmed, and leaves no orphan (${transport})`, async (t) => {
    const dataDir = temporaryDirectory();
    const startWorker = async () => {
      const worker = start(t, "programs/worker.js", [transport], { QMESH_DATA_DIR: dataDir });
      return worker.says("ready").then(() => worker);
    };
    configure({ dataDir, name: "worker", workersTcp: transport === "tcp" });
    t.after(leave);
    const counter = client(Counter, { key: "k" });

    let worker = await startWorker();
    assert.equal(readdirSync(`${dataDir}/nodes/worker`).includes("host.sock"), transport === "unix");
    assert.equal(await counter.add(), 1);
    let failed = assert.rejects(counter.addAndHang(), { outcome: "unknown" });
    await worker.says("hanging");
    worker.child.kill("SIGKILL");
    await failed;

    worker = await startWorker();
    assert.equal(await counter.add(), 2);
    failed = assert.rejects(counter.addAndHang(), { outcome: "unknown", reason: "connectionLost" });
    await worker.says("hanging");
    const [host] = hosts(dataDir);
    process.kill(host, "SIGKILL");
    await Promise.all([failed, worker.says("aborted")]);
    await until("the worker has restarted the node", () => hosts(dataDir).some((pid) => pid !== host));
    assert.equal(await counter.add({}, { timeout: 20_000 }), 3);
    assert.equal(await client(Counter, { key: "k-outbox" }).get(), 0);

    await leave();
    worker.child.kill("SIGKILL");
    await until("the node has ended", () => hosts(dataDir).length === 0);
  });
}
