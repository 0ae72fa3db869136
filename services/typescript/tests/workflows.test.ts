// Workflows on a real node.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { after, mock, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { client, contract, Entity, find, type FunctionOf, hasErrorData, type OperationError, PermanentError } from "@qmesh/node";
import { type Run, serve, StatusError, workflow } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { bytes } from "@qmesh/node/zod";
import { z } from "zod";

import { collect, deferred, qmesh, until } from "./support.js";

const DAY = 86_400_000;

mock.method(console, "error", () => {});
mock.method(console, "warn", () => {});
const node = await testNode();
after(() => node.close());

const Seats = contract("test.Seats", {
  take: { output: z.int64(), errorData: z.object({ taken: z.int64() }) },
  give: {},
  taken: { output: z.int64(), reads: true },
});

class Row extends Entity(z.object({ taken: z.int64().default(0n) })) {
  take() {
    if (this.state.taken === 2n) throw new StatusError("RESOURCE_EXHAUSTED", "sold out", { data: this.state });
    return ++this.state.taken;
  }

  give() {
    this.state.taken--;
  }

  taken() {
    return this.state.taken;
  }
}
await serve(Seats, Row);

const reaches = (run: Run<any>, status: string) => until(`the run is ${status}`, async () => (await run.status()).status === status);

test("values pass through inputs, steps, signals, children and a replay unchanged", async () => {
  const Value = z.object({ small: z.int64(), large: z.uint64(), time: z.int(), part: z.number(), data: bytes(), text: z.string().nullable() });
  const value = { small: 1n, large: 2n ** 63n, time: 2 ** 45, part: 0.1, data: Buffer.from("abc"), text: null };
  const plain = { time: 2 ** 45, nothing: NaN, zero: -0, data: Buffer.from("abc"), list: [] };
  const Echo = workflow("test.Echo", { input: Value, output: Value });
  const Values = workflow("test.Values", { input: Value, output: z.array(Value), signals: { value: Value }, progress: Value });
  const seen: unknown[] = [];
  const values: FunctionOf<typeof Values> = async (flow, input) => {
    const stepped = await flow.step("typed", () => input, { result: Value });
    seen.push(await flow.step("plain", () => plain));
    flow.setProgress(stepped);
    return [input, stepped, await flow.signal("value"), await flow.child("echo", Echo, input)];
  };
  await serve(Echo, (_, input) => input);
  const first = await serve(Values, values);
  const run = await Values.start("a", value);
  assert.deepEqual(await run.progress(), value);
  await first.close();
  await serve(Values, values);
  await run.signal("value", value);
  assert.deepEqual(await run.result(), [value, value, value, value]);
  assert.ok(seen.length >= 2, "the run was replayed");
  for (const result of seen) assert.deepEqual(result, plain);
});

test("a failed call compensates its siblings, and the run can be resumed", async () => {
  const Party = workflow("test.Party", { output: z.string() });
  const undone: string[] = [];
  await serve(Party, async (flow) => {
    const row = client(Seats, { key: "party" });
    await flow.now("begin");
    flow.undoStep("first", () => void undone.push("first"));
    flow.undoStep("second", () => void undone.push("second"));
    const seat = async () => {
      await flow.call("take", row.take);
      flow.undo("give", row.give);
    };
    await Promise.all([seat(), seat()]);
    return "seated";
  });
  const row = client(Seats, { key: "party" });
  await row.take();
  const run = await Party.start("a");
  await assert.rejects(run.result(), { name: "RunError", status: "failed", message: /sold out/ });
  assert.deepEqual(undone, ["second", "first"]);
  assert.equal(await row.taken(), 1n);

  await row.give();
  await run.resume({ from: "begin" });
  assert.equal(await run.result(), "seated");
});

test("a call's error has its typed data in the function", async () => {
  const Greedy = workflow("test.Greedy", { output: z.int64() });
  await serve(Greedy, async (flow) => {
    try {
      for (;;) await flow.call("take", client(Seats).take, {}, { key: "greedy", attempts: 3 });
    } catch (error) {
      if (hasErrorData(error, Seats, "take")) return error.data.taken;
      throw error;
    }
  });
  assert.equal(await (await Greedy.start("a")).result(), 2n);
});

test("a step is retried with its id and checkpoint, until its policy ends it", async () => {
  const Retried = workflow("test.Retried", { output: z.array(z.string()) });
  const attempts: unknown[] = [];
  const ids = new Set<string>();
  const backoff = { first: 1, longest: 1 };
  const reason = (error: OperationError) => `${error.reason}: ${error.message}`;
  await serve(Retried, async (flow) => [
    await flow.step(
      "flaky",
      async ({ id, number, checkpoint, heartbeat }) => {
        ids.add(id);
        attempts.push([number, checkpoint]);
        await heartbeat({ at: 2 ** 45 + number });
        if (number < 3) throw new Error("not yet");
        return "done";
      },
      { backoff, heartbeatTimeout: 60_000, limits: [{ name: "api", per: "ada", concurrency: 1, rate: { count: 1000, period: 1000 } }] },
    ),
    await flow.step("failing", () => Promise.reject(new Error("never")), { attempts: 2, backoff }).catch(reason),
    await flow.step("declined", () => Promise.reject(new PermanentError("declined"))).catch(reason),
    await flow.step("slow", ({ signal }) => once(signal, "abort").then(() => "late"), { timeout: 20, attempts: 1 }).catch(reason),
  ]);
  const [flaky, failing, declined, slow] = await (await Retried.start("a")).result();
  assert.equal(flaky, "done");
  assert.match(failing, /^error: .*never/);
  assert.match(declined, /^permanent: .*declined/);
  assert.match(slow, /^timeout: /);
  assert.deepEqual(attempts, [[1, undefined], [2, { at: 2 ** 45 + 1 }], [3, { at: 2 ** 45 + 2 }]]);
  assert.equal(ids.size, 1);
});

test("a cancelled loser leaves later signals alone, and a cancelled step is told", async () => {
  const Race = workflow("test.Race", { output: z.array(z.string()), signals: { word: z.string(), go: z.null() } });
  const started = deferred();
  await serve(Race, async (flow) => {
    const loser = flow.signal("word");
    const slow = flow.step("slow", async ({ signal }) => {
      started.resolve();
      await once(signal, "abort");
      return "told";
    });
    await Promise.race([loser, slow, flow.signal("go")]);
    loser.cancel();
    slow.cancel();
    const lost = await loser.catch((error: OperationError) => error.reason);
    flow.setAttribute("lost", lost);
    return [lost, await slow, await flow.signal("word")];
  });
  await Race.start("a");
  await started.promise;
  const run = await Race.signalWithStart("a", undefined, "go");
  await until("the loser is cancelled", async () => (await run.status()).attributes.lost);
  await run.signal("word", "later");
  assert.deepEqual(await run.result(), ["cancelled", "told", "later"]);
});

test("a cancelled run tells its step at a heartbeat, and is compensated", async () => {
  const Long = workflow("test.Long");
  const started = deferred();
  let isUndone = false;
  await serve(Long, async (flow) => {
    flow.undoStep("undo", () => (isUndone = true));
    await flow.step("work", async ({ heartbeat, signal }) => {
      started.resolve();
      await until("the attempt is told", () => heartbeat().then(() => signal.aborted));
      signal.throwIfAborted();
    });
  });
  const run = await Long.start("a");
  await started.promise;
  await run.cancel();
  await assert.rejects(run.result(), { name: "RunError", status: "cancelled", code: "CANCELLED" });
  assert.ok(isUndone);
});

test("an exception blocks a run until its code is repaired, and so does a result that would change", async () => {
  const Buggy = workflow("test.Buggy", { input: z.boolean(), output: z.string() });
  const buggy = await serve(Buggy, async (flow, returnsDate) => {
    flow.undoStep("undo", () => assert.fail("a blocked run is not compensated"));
    return (await flow.step("read", () => (returnsDate ? new Date() : null)))!.toISOString();
  });
  const runs = [await Buggy.start("null", false), await Buggy.start("date", true)];
  for (const run of runs) await reaches(run, "blocked");
  assert.match((await runs[0].status()).detail, /TypeError: .*workflows\.test\.js:\d+/);
  assert.match((await runs[1].status()).detail, /string in place of Date/);
  assert.deepEqual(await collect(find(Buggy, "status", "blocked")), ["date", "null"]);

  await buggy.close();
  await serve(Buggy, async (flow) => {
    flow.undoStep("undo", () => {});
    return (await flow.step("read", () => "now")) ?? "never";
  });
  for (const { id } of runs) await client(Buggy.name, { key: id }).retry().catch((error) => assert.equal(error.code, "FAILED_PRECONDITION"));
  assert.deepEqual(await Promise.all(runs.map((run) => run.result())), ["never", "now"]);
});

test("an invalid input from another language fails its run, and an invalid signal is dropped", async () => {
  const Even = z.int32().refine((number) => number % 2 === 0, "it is odd");
  const Strict = workflow("test.Strict", { input: Even, output: z.int32(), signals: { number: Even } });
  const Lax = workflow(Strict.name, { input: z.int32(), signals: { number: z.int32() } });
  await serve(Strict, (flow) => flow.signal("number"));
  await assert.rejects((await Lax.start("odd", 1)).result(), { status: "failed", message: /it is odd/ });
  const run = await Lax.start("even", 2);
  await run.signal("number", 3);
  await run.signal("number", 4);
  assert.equal(await run.result(), undefined);
  assert.equal(await Strict.run("even").result(), 4);
  await assert.rejects(Lax.start("even", 4), { name: "ServiceError" });
  await assert.rejects(Lax.run("absent").result(), { name: "ServiceError", code: "NOT_FOUND" });
});

test("a loop sleeps for days, and restarts when its journal is long", async () => {
  const Loop = workflow("test.Loop", { input: z.int32(), output: z.int32() });
  const loop: FunctionOf<typeof Loop> = async (flow, days) => {
    for (; days < 5; days++) {
      if (flow.isLong()) return flow.restart(days);
      const today = await flow.now("today");
      await flow.sleepUntil("tomorrow", new Date(+today + DAY));
    }
    return days;
  };
  await serve(Loop, loop, { operationsMax: 8, retention: 30 * DAY, version: 3 });
  const run = await Loop.start("a", 0);
  await assert.rejects(run.result({ timeout: 20 }), { name: "Failure", reason: "deadlineExceeded" });
  await node.skipTime(6 * DAY);
  assert.equal(await run.result(), 5);
  const { restarts, version } = await run.status();
  assert.ok(restarts > 0);
  assert.equal(version, 3);
});

test("an export replays against a patch, and not against a renamed step", async () => {
  const Changed = workflow("test.Changed", { signals: { go: z.null() } });
  const code = (step: string, hasPatch: boolean): FunctionOf<typeof Changed> => async (flow) => {
    if (hasPatch && flow.patched("audit")) await flow.step("audit", () => {});
    await Promise.all([flow.step(step, () => 1), flow.step("other", () => 2)]);
    await flow.signal("go");
  };
  await serve(Changed, code("charge", false));
  await reaches(await Changed.start("a"), "waiting");
  const exported = await qmesh(node.dataDir, "workflow", "export", Changed.name, "a");
  assert.equal(await node.replayRuns(Changed, code("charge", true), exported, { version: 2 }), 1);
  await assert.rejects(node.replayRuns(Changed, code("pay", false), exported), { code: "FAILED_PRECONDITION", message: /charge/ });
});

test("a schedule starts runs with its input", async () => {
  const Report = workflow("test.Report", { input: z.object({ days: z.int64() }) });
  const started = deferred<[string, bigint]>();
  const schedules = { often: { cron: "* * * * * *", zone: "Europe/Berlin", input: { days: 7n } } };
  const served = await serve(Report, async (flow, { days }) => void (await flow.step("report", () => started.resolve([flow.id, days]))), { schedules });
  const [id, days] = await started.promise;
  await served.close();
  assert.match(id, /^often\//);
  assert.equal(days, 7n);
});

test("after a restore, overlapping steps keep their ids", async () => {
  const Payroll = workflow("test.Payroll", { signals: { ada: z.int32(), bob: z.int32() } });
  const ids: Record<string, Set<string>> = { ada: new Set(), bob: new Set(), report: new Set() };
  await serve(Payroll, async (flow) => {
    const effect = (name: string, what: string) => flow.step(name, ({ id }) => void ids[what].add(id));
    const pay = async (payee: "ada" | "bob") => {
      await Promise.all([flow.signal(payee), flow.step("look up", () => 0, { arguments: "the same for all" })]);
      await effect("pay", payee);
    };
    await Promise.all([pay("ada"), pay("bob")]);
    await effect("report", "report");
  });
  const run = await Payroll.start("p");
  await reaches(run, "waiting");
  await qmesh(node.dataDir, "backup", "payroll", "test.Payroll");
  async function payFromTheBackup(first: "ada" | "bob", second: "ada" | "bob", bobsCents: number) {
    await qmesh(node.dataDir, "restore", "payroll", "--replace");
    for (const payee of [first, second]) {
      await run.signal(payee, payee === "bob" ? bobsCents : 1);
      await sleep(200);
    }
    await run.result();
    return Object.values(ids).map((each) => each.size);
  }
  await payFromTheBackup("ada", "bob", 1);
  assert.deepEqual(await payFromTheBackup("bob", "ada", 1), [1, 1, 1]);
  assert.notDeepEqual(ids.ada, ids.bob);
  // Another value is another effect, but only for the steps that follow it.
  assert.deepEqual(await payFromTheBackup("bob", "ada", 2), [1, 2, 2]);
});
