// Durable entities: what a turn commits, reminders, the outbox and migrations.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { afterCommit, cancelReminder, client, context, contract, deleteEntity, Entity, remind, serve, StatusError } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { collect, deferred, until } from "./support.js";

const Ending = z.enum(["ok", "declared", "thrown", "nested", "invalid"]);
const Log = contract("test.Log", {
  append: { input: z.object({ text: z.string(), ending: Ending.default("ok"), copyTo: z.string().optional() }), output: z.int32() },
  plan: { input: z.object({ name: z.string(), delay: z.int().nullable() }) },
  remove: {},
  late: {},
  lines: { download: z.string(), reads: true },
  misuse: { output: z.string(), reads: true },
});

const released = deferred();
let late: Promise<void>;

class Lines extends Entity(z.object({ book: z.object({ lines: z.array(z.string()) }).default({ lines: [] }) }), { reminders: ["wakeUp"] }) {
  async append({ text, ending, copyTo }: { text: string; ending: z.infer<typeof Ending>; copyTo?: string }): Promise<number> {
    const lines = this.state.book.lines;
    await setImmediate();
    lines.push(ending === "invalid" ? (1 as never) : text);
    if (copyTo) afterCommit(client(Log, { key: copyTo }).append, { text });
    if (ending === "declared") throw new StatusError("ABORTED", "declared");
    if (ending === "thrown") throw new Error("thrown");
    if (ending === "nested") await client(Log, { key: "other" }).append({ text, ending: "declared" });
    return lines.length;
  }

  plan({ name, delay }: { name: string; delay: number | null }) {
    if (delay === null) cancelReminder(name);
    else remind(name, delay);
  }

  wakeUp(suffix: string) {
    this.state.book.lines.push(`${context().key} woke ${suffix}`);
  }

  remove = deleteEntity;

  late() {
    late = released.promise.then(deleteEntity);
  }

  async *lines() {
    yield* this.state.book.lines;
  }

  misuse() {
    assert.throws(deleteEntity, /method with reads/);
    this.state.book.lines.push("lost");
    return "checked";
  }
}

const node = await testNode();
after(() => node.close());
await serve(Log, Lines);

const log = (key: string) => client(Log, { key });
const lines = (key: string) => collect(log(key).lines());

test("turns of one key are exclusive, and keys share nothing", async () => {
  const counts = await Promise.all(Array.from({ length: 20 }, () => log("busy").append({ text: "x" })));
  assert.equal(new Set(counts).size, 20);
  assert.deepEqual(await lines("fresh"), []);
});

test("only a return or a declared error commits state and outbox", async (t) => {
  t.mock.method(console, "error", () => {});
  for (const ending of ["thrown", "nested", "invalid"] as const) {
    await assert.rejects(log("a").append({ text: ending, ending, copyTo: "copy" }), { name: "Failure", outcome: "unknown" });
  }
  await assert.rejects(log("a").append({ text: "declared", ending: "declared", copyTo: "copy" }), { name: "ServiceError", code: "ABORTED" });
  await log("a").append({ text: "ok", copyTo: "copy" });
  assert.deepEqual(await lines("a"), ["declared", "ok"]);
  await until("the outbox is delivered", async () => (await lines("copy")).includes("ok"));
  assert.deepEqual(await lines("copy"), ["declared", "ok"]);
});

test("an idempotency key makes a call take effect once, and a failure does not use it up", async (t) => {
  t.mock.method(console, "error", () => {});
  await assert.rejects(log("once").append({ text: "x", ending: "thrown" }, { idempotencyKey: "k", retries: 0 }));
  for (let repeat = 0; repeat < 2; repeat++) assert.equal(await log("once").append({ text: "x" }, { idempotencyKey: "k" }), 1);
});

test("reminders run when due or on request, and can be cancelled", async () => {
  await log("r").plan({ name: "wakeUp/soon", delay: 1 });
  await until("the reminder has run", async () => (await lines("r")).length === 1);
  await log("r").plan({ name: "wakeUp/later", delay: 2 ** 33 });
  await log("r").plan({ name: "wakeUp/never", delay: 3_600_000 });
  await log("r").plan({ name: "wakeUp/never", delay: null });
  await node.runReminder(Log, "r", "wakeUp/later");
  await assert.rejects(node.runReminder(Log, "r", "wakeUp/never"));
  assert.deepEqual(await lines("r"), ["r woke soon", "r woke later"]);
});

test("a deleted entity starts anew", async () => {
  await log("d").append({ text: "x" });
  await log("d").remove();
  assert.equal(await log("d").append({ text: "y" }), 1);
});

test("reading methods and background work have no effects", async () => {
  await log("e").append({ text: "kept" });
  assert.equal(await log("e").misuse(), "checked");
  await log("e").late();
  released.resolve();
  await assert.rejects(late, /after its handler had ended/);
  assert.deepEqual(await lines("e"), ["kept"]);
});

test("state migrates from an older version", async () => {
  const Purse = contract("test.Purse", { touch: { output: z.string() } });
  const purse = client(Purse, { key: "ada" });
  class First extends Entity(z.object({ euros: z.int32() }), { initial: () => ({ euros: 1 }) }) {
    touch = () => `${++this.state.euros} euros`;
  }
  const migrations = { 1: (old: { euros: number }) => ({ mills: BigInt(old.euros * 1000) }), 2: (old: { cents: number }) => ({ mills: BigInt(old.cents * 10) }) };
  class Third extends Entity(z.object({ mills: z.int64().default(0n) }), { version: 3, migrations }) {
    touch = () => `${this.state.mills++} mills`;
  }
  const first = await serve(Purse, First);
  assert.equal(await purse.touch(), "2 euros");
  await first.close();
  await serve(Purse, Third);
  assert.deepEqual([await purse.touch(), await purse.touch()], ["2000 mills", "2001 mills"]);
});
