// A service and an entity have the same five safeguards. Each test runs both at once.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { client, context, contract, draining, Entity, type Failure, serve, type ServeOptions } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { collect, qmesh, until } from "./support.js";

/** The calls of `work` that one instance or entity completes per second. */
const CAPACITY = 10;
const LOAD_SECONDS = 4;
/** More than the default concurrency. */
const PARENTS = 300;

const node = await testNode();
after(() => node.close());

const methods = { work: {}, hang: {}, ping: { output: z.int32() }, transfer: { input: z.object({ to: z.string() }), output: z.int32() } };
const Plain = contract("kinds.Plain", { ...methods, feed: { download: z.string() } });
const Keyed = contract("kinds.Keyed", { ...methods, feed: { download: z.string(), reads: true } });

let hanging = 0;
/** A queue that the node cannot see. */
let database = Promise.resolve();

const service = {
  work: () => (database = database.then(() => sleep(1000 / CAPACITY))),
  async hang() {
    hanging++;
    await Promise.race([once(context().signal, "abort"), once(draining(), "abort")]);
    hanging--;
  },
  ping: () => 1,
  async transfer({ to }: { to: string }) {
    await sleep(100);
    return (await client(Plain).ping()) + (await client(Keyed, { key: to }).ping());
  },
  async *feed() {
    yield "first";
    await once(draining(), "abort");
    yield "last";
  },
};

class Entities extends Entity(z.object({})) {
  work() {
    return sleep(1000 / CAPACITY);
  }
  hang() {
    return service.hang();
  }
  ping() {
    return 1;
  }
  async transfer(request: { to: string }) {
    await sleep(100);
    return client(Plain).transfer(request);
  }
  feed() {
    return service.feed();
  }
}

async function whileServing<T>(run: () => Promise<T>, plain: ServeOptions = {}, keyed: ServeOptions = {}): Promise<T> {
  const offers = [await serve(Plain, service, plain), await serve(Keyed, Entities, keyed)];
  try {
    await Promise.all(both().map((subject) => subject.ping()));
    return await run();
  } finally {
    await Promise.all(offers.map((offer) => offer.close()));
  }
}

function both(timeout?: number) {
  return [client(Plain, { timeout }), client(Keyed, { key: "hot", timeout })];
}

test("four times the capacity is shed", async () => {
  async function overload(subject: { work(): Promise<unknown> }) {
    const rate = 4 * CAPACITY;
    const outcomes = { answered: 0, notSent: 0, notExecuted: 0, unknown: 0 };
    const calls = Array.from({ length: rate * LOAD_SECONDS }, async (_, number) => {
      await sleep((1000 * number) / rate);
      await subject.work().then(
        () => outcomes.answered++,
        (failure: Failure) => outcomes[failure.outcome]++,
      );
    });
    await Promise.all(calls);
    return outcomes;
  }
  for (const outcomes of await whileServing(() => Promise.all(both(2000).map(overload)))) {
    assert.ok(outcomes.answered >= 0.9 * CAPACITY * LOAD_SECONDS, JSON.stringify(outcomes));
    assert.ok(outcomes.unknown < outcomes.notExecuted, JSON.stringify(outcomes));
  }
});

test("the queue time is reported", async () => {
  async function queueBehindHangs() {
    const hangs = both().map((subject) => subject.hang());
    await until("both hang", () => hanging === 2);
    const began = performance.now();
    const queued = both().map((subject) => subject.ping());
    await until("both report their wait", async () => {
      const rows: { path: string; oldest_ms: number }[] = JSON.parse(await qmesh(node.dataDir, "tree", "-o", "json"));
      const waiting = rows.filter((row) => row.oldest_ms >= 300 && row.oldest_ms <= performance.now() - began);
      return [Plain, Keyed].every(({ name }) => waiting.some((row) => row.path.endsWith(name)));
    });
    return [...hangs, ...queued];
  }
  await Promise.all(await whileServing(queueBehindHangs, { concurrency: 1 }));
});

test("a hang is cancelled", async () => {
  async function hang() {
    const entity = client(Keyed, { key: "hot" });
    const hangs = [client(Plain, { timeout: 1000 }).hang(), entity.hang()];
    await Promise.all(hangs.map((call) => assert.rejects(call, { outcome: "unknown" })));
    await until("both have ended", () => hanging === 0);
    assert.equal(await entity.ping(), 1);
  }
  await whileServing(hang, {}, { exclusiveTimeout: 1000 });
});

test("nested calls do not deadlock", async () => {
  const transfer = (_: unknown, number: number) => client(Keyed, { key: `from${number}` }).transfer({ to: `to${number}` });
  const results = await whileServing(() => Promise.all(Array.from({ length: PARENTS }, transfer)));
  assert.deepEqual(new Set(results), new Set([2]));
});

test("a drain asks streams to end", async () => {
  const feeds = await whileServing(async () => {
    const opened = both().map((subject) => subject.feed());
    await Promise.all(opened.map((items) => items[Symbol.asyncIterator]().next()));
    return opened;
  });
  assert.deepEqual(await Promise.all(feeds.map(collect)), [["last"], ["last"]]);
});
