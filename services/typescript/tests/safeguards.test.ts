// Handlers that wait, hang or never end.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { client, contract, draining, Entity, serve } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { collect, deferred } from "./support.js";

const node = await testNode();
after(() => node.close());

class Count extends Entity(z.object({ count: z.int32().default(0) })) {
  add(): number {
    return ++this.state.count;
  }
}

test("parents leave room for their nested calls", async () => {
  const Account = contract("test.Account", {
    add: { output: z.int32() },
    transfer: { input: z.object({ to: z.string() }), output: z.int32() },
  });
  class Accounts extends Count {
    async transfer({ to }: { to: string }): Promise<number> {
      await sleep(50);
      return client(Account, { key: to }).add();
    }
  }
  await serve(Account, Accounts);
  const transfer = (index: number) => client(Account, { key: `from${index}` }).transfer({ to: `to${index}` });
  const counts = await Promise.all(Array.from({ length: 400 }, (_, index) => transfer(index)));
  assert.deepEqual(new Set(counts), new Set([1]));
});

test("a turn that ignores its timeout frees its key, and has no late effect", async () => {
  const Hanging = contract("test.Hanging", { add: { output: z.int32() }, hang: {} });
  const entity = client(Hanging, { key: "a" });
  const resumed = deferred();
  const late = deferred<Promise<number>>();
  class Hangs extends Count {
    async hang(): Promise<void> {
      await resumed.promise;
      this.state.count += 100;
      late.resolve(sleep(10).then(() => entity.add()));
    }
  }
  await assert.rejects(serve(Hanging, Hangs, { exclusiveTimeout: 0 }), /above zero/);
  await assert.rejects(serve(Hanging, { add: () => 0, hang() {} }, { exclusiveTimeout: 1 }), /only an entity/);
  await serve(Hanging, Hangs, { exclusiveTimeout: 1000 });
  await assert.rejects(entity.hang(), /exclusive timeout/);
  assert.equal(await entity.add(), 1);
  resumed.resolve();
  await assert.rejects(late.promise, { reason: "cancelled" });
  assert.equal(await entity.add(), 2);
});

test("generators learn of a drain", async () => {
  const Feed = contract("test.Feed", { careful: { download: z.string() }, aborted: { download: z.string() } });
  const served = await serve(Feed, {
    async *careful() {
      yield "first";
      await once(draining(), "abort");
      yield "last";
    },
    async *aborted() {
      yield "first";
      await sleep(60_000, undefined, { signal: draining() });
    },
  });
  const careful = client(Feed).careful();
  const aborted = client(Feed).aborted();
  await Promise.all([careful, aborted].map((items) => items[Symbol.asyncIterator]().next()));
  await served.close();
  assert.deepEqual(await collect(careful), ["last"]);
  await assert.rejects(collect(aborted), /the worker is draining/);
});
