// Mailboxes, topics and maps.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { consume, type MailboxMessage, map, publish, send, StatusError, subscribe, type TopicMessage } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";

import { collect, deferred, until } from "./support.js";

const node = await testNode();
after(() => node.close());

test("a consumer gets a message with its fields, and a repeat is not stored", async () => {
  const options = { id: "m1", key: "k", headers: { a: "b" } };
  assert.deepEqual(await send("orders", { n: 1 }, options), { id: "m1", isRepeat: false });
  assert.deepEqual(await send("orders", { n: 1 }, options), { id: "m1", isRepeat: true });
  const received = deferred<MailboxMessage>();
  const consumer = await consume("orders", received.resolve);
  const message = await received.promise;
  const { mailbox, id, key, sender, headers, contentType, attempts } = message;
  const expected = { ...options, mailbox: "orders", sender: "node/test", contentType: "application/json", attempts: 1 };
  assert.deepEqual({ mailbox, id, key, sender, headers, contentType, attempts }, expected);
  assert.deepEqual(message.json(), { n: 1 });
  assert.ok(Math.abs(+message.sentAt - Date.now()) < 60_000);
  await consumer.close();
});

test("an exception repeats a message, and a declared error makes it a dead letter", async (t) => {
  t.mock.method(console, "error", () => {});
  const seen: string[] = [];
  const consumer = await consume("jobs", (message) => {
    seen.push(`${message.text()} ${message.attempts}`);
    if (message.text() === "poison") throw new StatusError("INVALID_ARGUMENT", "unreadable");
    if (message.attempts === 1) throw new Error("not yet");
  });
  await send("jobs", "poison");
  await send("jobs", new TextEncoder().encode("flaky"));
  await until("the second attempt", () => seen.includes("flaky 2"));
  await consumer.close();
  assert.deepEqual(seen.sort(), ["flaky 1", "flaky 2", "poison 1"]);
  const dead = deferred<MailboxMessage>();
  await consume("jobs.dead", dead.resolve);
  assert.equal((await dead.promise).text(), "poison");
});

test("subscribers get matching messages in order", async () => {
  const seen: TopicMessage[] = [];
  const subscriber = await subscribe("news.*", (message) => seen.push(message));
  await publish("other.a", "no");
  for (const text of ["1", "2", "3"]) await publish("news.a", text, { headers: { text } });
  await until("all have arrived", () => seen.length === 3);
  assert.deepEqual(seen.map((message) => message.text()), ["1", "2", "3"]);
  const { topic, headers, missed, interrupted } = seen[0];
  assert.deepEqual({ topic, headers, missed, interrupted }, { topic: "news.a", headers: { text: "1" }, missed: 0, interrupted: false });
  await subscriber.close();
});

test("a map is read, written and watched", async () => {
  const settings = map("settings");
  const revision = await settings.set("a", { big: 2 ** 40 }, { ifRevision: 0 });
  await assert.rejects(settings.set("a", 1, { ifRevision: 0 }), { name: "ServiceError" });
  assert.deepEqual(await settings.get("a"), { key: "a", value: { big: 2 ** 40 }, revision, expiresAt: undefined });
  assert.equal(await settings.get("b"), undefined);
  assert.deepEqual([await settings.add("n", 2, { ttl: 600_000 }), await settings.add("n", -5)], [2, -3]);
  assert.deepEqual((await collect(settings.entries())).map(({ key }) => key), ["a", "n"]);
  assert.ok((await collect(settings.entries({ prefix: "n" })))[0].expiresAt! > new Date());

  const kinds = [];
  for await (const change of settings.watch()) {
    if (change.kind !== "stale") kinds.push(change.kind);
    if (change.kind === "current") assert.deepEqual([await settings.delete("a"), await settings.delete("a")], [true, false]);
    if (change.kind === "delete") break;
  }
  assert.deepEqual(kinds, ["reset", "put", "put", "current", "delete"]);
});
