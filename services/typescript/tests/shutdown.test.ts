// Signals in programs with an HTTP server, or with other listeners.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { client, configure, leave } from "@qmesh/node";

import { Probe } from "./programs/contracts.js";
import { hosts, start, temporaryDirectory, tool, until } from "./support.js";

/** Long enough for a worker to leave, if it does so too early. */
const LEAVE_MS = 300;

async function startWeb(t: TestContext, mode: string) {
  const dataDir = temporaryDirectory();
  const web = start(t, "programs/web.js", [mode], { QMESH_DATA_DIR: dataDir });
  const port = await web.says("port");
  return { ...web, dataDir, get: (route: string) => fetch(`http://127.0.0.1:${port}/${route}`) };
}

for (const mode of ["leaves", "only-closes"]) {
  test(`a request that runs at SIGTERM can call the program's own entity (${mode})`, async (t) => {
    const web = await startWeb(t, mode);
    const response = web.get("visit");
    await web.says("running");
    web.child.kill("SIGTERM");
    await web.says("signalled");
    await sleep(LEAVE_MS);
    web.child.stdin.write("\n");
    assert.equal(await (await response).json(), 1);
    assert.equal(await web.exited, 0);
    assert.deepEqual(hosts(web.dataDir), []);
  });
}

test("an endless response does not delay the leave", async (t) => {
  const web = await startWeb(t, "leaves");
  const response = await web.get("events");
  const began = Date.now();
  web.child.kill("SIGTERM");
  await until("the node has ended", () => hosts(web.dataDir).length === 0);
  assert.ok(Date.now() - began < 9000);
  await response.body?.cancel();
});

test("without signals, a worker serves until the program leaves", async (t) => {
  const web = await startWeb(t, "no-signals");
  web.child.kill("SIGTERM");
  await web.says("signalled");
  await sleep(LEAVE_MS);
  web.child.stdin.write("\n");
  assert.equal(await (await web.get("visit")).json(), 1);
  assert.equal(await web.exited, 0);
});

for (const [library, mode, code] of [["signal-exit", "", 0], ["signal-exit-3", "", 0], ["signal-exit", "own-handler", 7]] as const) {
  test(`a hook of ${library} runs after the handlers have finished ${mode}`, async (t) => {
    const dataDir = temporaryDirectory();
    configure({ dataDir, name: "hooked" });
    t.after(leave);
    const worker = start(t, "programs/hooked.js", [tool(library), mode], { QMESH_DATA_DIR: dataDir });
    await worker.says("hooked");
    const call = client(Probe).wait().catch(String);
    await worker.says("waiting");
    worker.child.kill("SIGTERM");
    assert.equal(await Promise.race([worker.exited, sleep(LEAVE_MS, "running")]), "running");
    worker.child.stdin.write("\n");
    assert.equal(await call, "finished");
    await worker.says("hook");
    assert.equal(await worker.exited, code);
  });
}

test("a script with a hook of signal-exit ends by its signal, after its node", async (t) => {
  const dataDir = temporaryDirectory();
  const script = start(t, "programs/hooked.js", [tool("signal-exit"), "script"], { QMESH_DATA_DIR: dataDir });
  await script.says("ready");
  script.child.kill("SIGINT");
  await script.says("hook");
  assert.equal(await script.exited, "SIGINT");
  assert.deepEqual(hosts(dataDir), []);
});
