// A workflow's function, without a node. node:test fails a test that causes an unhandled rejection.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { beforeEach, mock, test } from "node:test";
import { setImmediate as immediate } from "node:timers/promises";

import { client, context, contract, hasErrorData, PermanentError, serve, StatusError, workflow } from "@qmesh/node";
import type { Attempt, Flow, OperationError } from "@qmesh/node";
import { bytes } from "@qmesh/node/zod";
import * as fc from "fast-check";
import { z } from "zod";

import { ERROR, FAILURE, REPLY } from "../dist/protocol.js";
import { execute } from "./executions.js";
import { deferred } from "./support.js";

const Any = workflow("test.Any", { output: z.any(), signals: { count: z.int32().refine((count) => count % 2 === 0) } });
const Stock = contract("test.Stock", { take: { output: z.int32(), errorData: z.object({ left: z.int32() }) } });

const kinds = (commands: unknown[][]) => commands.map(([kind]) => kind);
const ignore = () => {};

function keyInHandler(): string | undefined {
  try {
    return context().key;
  } catch {
    return undefined;
  }
}

function assertBlocks(commands: unknown[][], message: RegExp): void {
  assert.equal(commands.at(-1)?.[0], "block");
  assert.match(commands.at(-1)![1] as string, message);
}

beforeEach(() => {
  mock.method(console, "error", ignore);
  mock.method(console, "warn", ignore);
});

test("tasks that share state issue the same commands in a replay, in any order of outcomes", async () => {
  const combinators = fc.constantFrom("all", "allSettled", "race", "any");
  const outcomes = fc.array(fc.tuple(fc.nat(), fc.integer({ min: 0, max: 5 })), { minLength: 12, maxLength: 12 });
  const property = fc.asyncProperty(combinators, outcomes, async (combinator, choices) => {
    const run = (flow: Flow) => {
      const shared: unknown[] = [];
      const task = async (number: number) => {
        for (let round = 0; round < 3; round++) {
          for (let tick = 0; tick < number; tick++) await undefined;
          shared.push(await flow.step("work", () => 0, { arguments: [number, shared] }));
        }
      };
      const tasks = [0, 1, 2, 3].map(task);
      return (Promise[combinator] as (tasks: unknown[]) => Promise<unknown>).call(Promise, tasks).then(() => shared);
    };
    const live = execute(Any, run);
    const history: [unknown[], unknown[][]][] = [];
    const open: number[] = [];
    let count = 0;
    let event: unknown[] = ["start", null, 1, []];
    for (;;) {
      const commands = await live.decide(event);
      history.push([event, commands]);
      assert.ok(!kinds(commands).includes("block"));
      for (const [kind] of commands) if (kind === "step") open.push(count++);
      if (open.length === 0 || kinds(commands).includes("return")) break;
      const [choice, value] = choices[history.length - 1];
      const [operation] = open.splice(choice % open.length, 1);
      event = value === 0 ? ["stopped", operation, "error", "no"] : ["done", operation, value];
    }
    assert.equal(history.flatMap(([, commands]) => kinds(commands)).filter((kind) => kind !== "step").length, 1);

    // Replays that run together share their immediates.
    const replay = async () => {
      const replayed = execute(Any, run);
      for (const [recorded, commands] of history) assert.deepEqual(await replayed.decide(recorded, { isLive: false }), commands);
    };
    await Promise.all([replay(), replay()]);
  });
  await fc.assert(property, { seed: 75, numRuns: 100 });
});

test("a task may be rejected long before the function awaits it", async () => {
  const execution = execute(Any, async (flow) => {
    const task = async (name: string) => (await flow.step(name, () => 1)) + 1;
    const [first, second] = [task("first"), task("second")];
    return (await first) + (await second);
  });
  await execution.start();
  assert.deepEqual(await execution.decide(["stopped", 1, "permanent", "declined"]), []);
  await immediate();
  assert.deepEqual(await execution.done(0, 1), [["fail", "declined", 1]]);
  assert.deepEqual(execution.logs, []);
});

test("an exception in a task that nothing awaits is logged", async () => {
  const execution = execute(Any, async (flow) => {
    void flow.now("time").then(() => JSON.parse("{"));
    await Promise.resolve().then(() => JSON.parse("[")).catch(ignore);
    await flow.sleep("wait", 1);
  });
  await execution.start();
  await execution.done(0, 0);
  assert.deepEqual(await execution.done(1), [["return"]]);
  assert.equal(execution.logs.length, 1);
  assert.match(execution.logs[0], /run-1 of test.Any has not awaited a task that threw/);
});

test("after a failure, a sibling still registers its compensation", async () => {
  const { take } = client(Stock, { key: "pear" });
  const execution = execute(Any, (flow) => {
    const task = async () => {
      await flow.call("take", take);
      flow.undo("return", take);
    };
    return Promise.all([task(), task()]);
  });
  assert.deepEqual((await execution.start())[0], ["call", "take", "test.Stock", "take", { key: "pear" }, {}]);
  assert.deepEqual(await execution.decide(["error", 0, 5, "none", null]), [["fail", "none", 0]]);
  assert.deepEqual(await execution.done(1, 1), [["undo", "return", "test.Stock", "take", { key: "pear" }, {}]]);
});

test("a call's error has its data", async () => {
  const execution = execute(Any, (flow) =>
    flow.call("take", client(Stock).take).catch((error) => hasErrorData(error, Stock, "take") && error.data.left),
  );
  await execution.start();
  assert.deepEqual(await execution.decide(["error", 0, 5, "none", { data: { left: 3 } }]), [["return", 3]]);
});

test("only a declared error fails a run, and any other blocks it with its place", async () => {
  const ending = (error: unknown) => execute(Any, () => Promise.reject(error)).start();
  assert.deepEqual(await ending(new StatusError("ABORTED", "no")), [["fail", "no"]]);
  assertBlocks(await ending(new RangeError("oops")), /^RangeError: oops, at .*functions\.test\.js:\d+/);
  assertBlocks(await ending(new AggregateError([new PermanentError("no"), new Error("oops")])), /^AggregateError/);
  assertBlocks(await ending(undefined), /^undefined/);
});

test("timers, ordinary calls and wrong options block a run, whatever it catches", async () => {
  const cases: [(flow: Flow<any>) => unknown, RegExp][] = [
    [() => immediate(), /use flow.sleep\(\) for a timer, and flow.step\(\) for I\/O/],
    [() => client(Stock).take(), /use flow.call\(\).*functions\.test\.js/],
    [(flow) => flow.step("a", ignore, { retries: 1 } as never), /flow.step\("a"\): retries is no option: use attempts.*functions\.test\.js/],
    [(flow) => flow.step("a", ignore, { attempts: 0 }), /attempts must be a positive integer/],
    [(flow) => flow.step("a", ignore, { arguments: { skus: new Set() } }), /invalid arguments: skus: this Set/],
    [(flow) => flow.step("a", Promise.resolve() as never), /pass the step as a function/],
    [(flow) => flow.sleep(5 as never, 5), /takes a name as its first argument/],
    [(flow) => flow.sleepUntil("a", new Date(NaN)), /valid Date/],
    [(flow) => flow.signal("other" as never), /other is no signal: declare it/],
    [(flow) => flow.call("a", async () => {}), /pass a client's method/],
    [(flow) => flow.setProgress(1 as never), /has no progress: declare it/],
  ];
  for (const [misuse, message] of cases) {
    assertBlocks(await execute(Any, (flow) => Promise.resolve(flow).then(misuse).catch(ignore)).start(), message);
  }
});

test("a command between two events blocks the run at the next one, unless the execution is closed", async () => {
  for (const isClosed of [false, true]) {
    const io = deferred();
    const execution = execute(Any, (flow) => Promise.all([flow.sleep("a", 1), io.promise.then(() => flow.sleep("b", 1))]));
    await execution.start();
    if (isClosed) await execution.close();
    io.resolve();
    await immediate();
    assert.equal(execution.logs.length, isClosed ? 0 : 1);
    if (!isClosed) assertBlocks(await execution.done(0), /other than an operation.*functions\.test\.js/);
  }
});

test("a cancelled step is told, and its result reaches the code, whose next operation is cancelled", async () => {
  const execution = execute(Any, async (flow) => {
    const controller = new AbortController();
    const { signal } = controller;
    const task = async () => {
      // The listener must run as a part of the step, where it may make calls.
      const body = (attempt: Attempt) => new Promise((resolve) => attempt.signal.addEventListener("abort", () => resolve(keyInHandler())));
      flow.undoStep(`undo ${await flow.step("slow", body, { signal })}`, ignore);
      await flow.sleep("next", 1, { signal });
    };
    const running = task();
    await flow.sleep("limit", 1);
    controller.abort();
    return running.catch((error: OperationError) => error.reason);
  });
  await execution.start();
  const attempt = execution.attempt(0);
  assert.deepEqual(await execution.done(1), [["cancel", 0]]);
  assert.equal((await attempt)[2], "run-1");
  assert.deepEqual(await execution.done(0, "late"), [["undo_step", "undo late"], ["return", "cancelled"]]);
});

test("a signal that fails validation is dropped with a warning", async () => {
  const execution = execute(Any, (flow) => flow.signal("count", { within: 5 }));
  const [wait] = await execution.start();
  assert.deepEqual(await execution.decide(["done", 0, 1], { isLive: false }), [wait]);
  assert.deepEqual(await execution.done(1, 3), [wait]);
  assert.deepEqual(await execution.done(2, 4), [["return", 4]]);
  assert.equal(execution.logs.length, 1);
});

test("an invalid input fails a new run, and blocks one with a journal", async () => {
  const Short = workflow("test.Short", { input: z.string().max(1) });
  assert.deepEqual(kinds(await execute(Short, ignore).start("long")), ["fail"]);
  assertBlocks(await execute(Short, ignore).start("long", { isLive: false }), /recorded input no longer fits/);
});

test("an input that differs in each replay blocks the run", async () => {
  const input = z.object({ id: z.string().default(() => String(Math.random())) });
  const started = (given: object) => execute(workflow("test.Ticket", { input }), (flow) => flow.sleep("pause", 1)).start(given);
  assertBlocks(await started({}), /id: an input or a signal gets another value/);
  assert.deepEqual(await started({ id: "given" }), [["sleep", "pause", 1, false]]);
});

test("a restart blocks the run if its input is invalid, or would change each time", async () => {
  const restarted = (cents: z.ZodType<number, number>) =>
    execute(workflow("test.Loop", { input: z.object({ cents }) }), (flow, { cents }) => flow.restart({ cents: cents + 1 })).start({ cents: 2 });
  assertBlocks(await restarted(z.number().transform((cents) => cents * 100)), /cents: the schema changes it each time/);
  assertBlocks(await restarted(z.number().refine(async (cents) => cents % 2 === 0, "it is odd")), /it is odd/);
  assert.deepEqual(await restarted(z.number().transform((cents) => Math.min(cents, 2))), [["restart", { cents: 3 }]]);
});

test("a step's result arrives as it was, or is refused with its path", async () => {
  async function through(value: unknown, result?: z.ZodType): Promise<unknown> {
    let seen: unknown;
    const execution = execute(Any, async (flow) => void (seen = await flow.step("a", () => value, { result: result as never })));
    await execution.start();
    const [kind, , stored, reason, , message] = await execution.attempt(0);
    if (kind === FAILURE) return `${reason}: ${message}`;
    await execution.done(0, stored);
    return seen;
  }
  const plain = fc.anything({ values: [fc.double(), fc.maxSafeInteger(), fc.string({ unit: "grapheme" }), fc.boolean(), fc.constant(null)] });
  await fc.assert(fc.asyncProperty(plain, async (value) => assert.deepEqual(await through(value), value)), { seed: 75 });

  const typed = z.object({ small: z.int64(), time: z.number(), data: bytes() });
  const value = { small: 1n, time: 2 ** 45, data: Buffer.from("a") };
  assert.deepEqual(await through(value, typed), value);
  assert.equal(await through(undefined), null);
  class Money {
    cents = 1;
    format() {}
  }
  const refused: [unknown, RegExp, z.ZodType?][] = [
    [{ at: new Date() }, /at: a replay would see string in place of Date/],
    [{ sum: new Money() }, /sum: a replay would see object in place of Money/],
    [[1n], /\[0\]: a replay would see number in place of bigint/],
    [[undefined], /\[0\]: a replay would see null in place of undefined/],
    [{ tags: new Set() }, /tags: this Set cannot be sent/],
    [{ cents: 1 }, /cents: a replay would see another number/, z.object({ cents: z.number().overwrite((cents) => cents * 100) })],
    ["1", /expected number/, z.number()],
  ];
  for (const [given, message, schema] of refused) {
    assert.match((await through(given, schema)) as string, new RegExp(`^bad_reply: the result of the step a .*${message.source}`));
  }
});

test("a recorded result that would lose a field blocks the run", async () => {
  const execution = execute(Any, (flow) => flow.step("a", () => ({ cents: 1 }), { result: z.object({ cents: z.int32() }) }).catch(ignore));
  await execution.start();
  assertBlocks(await execution.done(0, { cents: 1, currency: "EUR" }), /step a no longer fits \(currency: .*flow.version/);
});

test("only a PermanentError ends a step, and a step that uses its flow blocks the run", async () => {
  async function answer(body: (flow: Flow) => unknown): Promise<unknown[]> {
    const execution = execute(Any, (flow) => flow.step("a", () => body(flow)));
    await execution.start();
    const [kind, , ...rest] = await execution.attempt(0);
    return [kind, ...rest.slice(0, 2)];
  }
  assert.deepEqual(await answer(() => 1), [REPLY, 1, null]);
  assert.deepEqual(await answer(() => Promise.reject(new PermanentError("declined"))), [ERROR, 9, "declined"]);
  assert.deepEqual(await answer(() => Promise.reject(new StatusError("FAILED_PRECONDITION", "later"))), [ERROR, 2, "later"]);
  assert.deepEqual(await answer(() => Promise.reject(new TypeError("fetch failed"))), [ERROR, 2, "fetch failed"]);
  assert.deepEqual(await answer((flow) => flow.sleep("b", 1)), [FAILURE, "unknown", "bad_reply"]);
});

test("a patch is taken if it is recorded or new, and stays declined", async () => {
  const run = async (flow: Flow) => {
    const first = flow.patched("new");
    await flow.now("time");
    return [first, flow.patched("new"), flow.isLong()];
  };
  const fresh = execute(Any, run);
  assert.deepEqual(await fresh.start(), [["patch", "new"], ["now", "time"]]);
  assert.deepEqual(await fresh.decide(["done", 0, 0], { isLong: true }), [["patch", "long/1"], ["return", [true, true, true]]]);
  const old = execute(Any, run);
  assert.deepEqual(await old.start(null, { isLive: false }), [["now", "time"]]);
  assert.deepEqual(await old.done(0, 0), [["return", [false, false, false]]]);
  assert.deepEqual(kinds(await execute(Any, run).start(null, { isLive: false, patches: ["new"] })), ["patch", "now"]);
});

test("mistakes in a workflow's declaration are reported before a node starts", async () => {
  assert.throws(() => workflow("a.B", { inputs: z.string() } as never), /a.B: inputs is no option/);
  assert.throws(() => workflow("a.B", { signals: { at: z.date() } }), /a.B: the signal at: .*z.iso.datetime/);
  await assert.rejects(serve(Any, ignore, { version: 0 }), /test.Any: version must be a positive integer/);
  await assert.rejects(serve(Any, ignore, { schedules: { daily: { cron: "0 0 * * *", overlap: "no" as never } } }), /one of skip/);
  await assert.rejects(Any.run("a").signal("count", 1), { outcome: "notSent", message: /the signal count is invalid/ });
  await assert.rejects(Any.start("a", 1 as never), /has no schema for it/);
});

test("a step follows exactly the outcomes that its code has awaited, in any order of outcomes", async () => {
  const run = async (flow: Flow) => {
    const step = (name: string) => flow.step(name, ignore);
    const chain = async (first: string, second: string) => {
      await step(first);
      return step(second);
    };
    const background = chain("x", "y");
    await Promise.all([chain("a", "b"), 1, Promise.allSettled([step("c"), step("d")]).then(() => step("e"))]);
    await step("f");
    function* lazily() {
      yield step("g");
      yield chain("h", "i");
    }
    await Promise.all(lazily());
    await step("j");
    await background;
    await step("k");
  };
  const expected = { x: "", y: "x", a: "", b: "a", c: "", d: "", e: "cd", f: "abcde", g: "abcdef", h: "abcdef", i: "abcdefh", j: "abcdefghi", k: "abcdefghijxy" };
  const property = fc.asyncProperty(fc.array(fc.nat(), { minLength: 13, maxLength: 13 }), async (choices) => {
    const { start, done, steps } = execute(Any, run);
    await start();
    const ended = new Set<number>();
    for (const choice of choices) {
      const open = [...steps.keys()].filter((number) => !ended.has(number));
      ended.add(open[choice % open.length]);
      await done(open[choice % open.length]);
    }
    const pastOf = (number: number): string[] => steps[number].after.flatMap((earlier) => [steps[earlier].name, ...pastOf(earlier)]);
    assert.deepEqual(Object.fromEntries(steps.map(({ name }, number) => [name, [...new Set(pastOf(number))].sort().join("")])), expected);
  });
  await fc.assert(property, { seed: 1, numRuns: 100 });
});
