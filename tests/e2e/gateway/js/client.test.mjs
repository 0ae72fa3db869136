// Tests the JavaScript client in isolation: its encoding and its timing, with a fake WebSocket and a fake clock.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setImmediate } from "node:timers";

import { decode, encode } from "../../../../services/js/src/cbor.js";
import { client, Connection } from "../../../../services/js/src/index.js";
import * as kind from "../../../../services/js/src/protocol.js";

/** @import { TestContext } from "node:test" */

const hex = (/** @type {Uint8Array} */ bytes) => Buffer.from(bytes).toString("hex");
const unhex = (/** @type {string} */ text) => new Uint8Array(Buffer.from(text.replaceAll(" ", ""), "hex"));
const settle = () => new Promise((resolve) => setImmediate(resolve));

/** A connection to a gateway that the test simulates. @param {TestContext} t @param {object} options */
async function stage(t, options = {}) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  let now = 0;
  t.mock.method(performance, "now", () => now);
  /** @type {Socket[]} */
  const sockets = [];
  class Socket extends EventTarget {
    /** @type {any[][]} */
    sent = [];
    closed = 0;
    /** @param {string} url */
    constructor(url) {
      super();
      this.url = url;
      sockets.push(this);
    }
    send = (/** @type {Uint8Array} */ frame) => this.sent.push(decode(frame).items);
    close = (/** @type {number} */ code) => (this.closed = code);
    say = (/** @type {unknown[]} */ ...frame) => this.dispatchEvent(Object.assign(new Event("message"), { data: encode(frame).slice().buffer }));
    cut = () => this.dispatchEvent(Object.assign(new Event("close"), { code: 1006 }));
    of = (/** @type {number} */ wanted) => this.sent.filter(([sent]) => sent === wanted);
    welcome({ session = 1, received = 0, calls = 100 } = {}) {
      this.dispatchEvent(new Event("open"));
      this.say(kind.WELCOME, 1, new Uint8Array(16).fill(session), received, calls, 1 << 20, 15_000, 60_000);
    }
  }
  const connection = new Connection({ address: "https://gateway.test", WebSocket: Socket, ...options });
  t.after(() => connection.close());
  await settle();
  const pass = async (/** @type {number} */ milliseconds) => {
    now += milliseconds;
    t.mock.timers.tick(milliseconds);
    await settle();
  };
  return { connection, cart: client("shop.Cart", connection), sockets, last: () => sockets[sockets.length - 1], pass };
}

test("frames are written and read as the manual says", () => {
  const page = readFileSync(new URL("../../../../docs/protocol/browser.md", import.meta.url), "utf8");
  const rows = [...page.matchAll(/^\| (\w+)[ \w]* \| `(\d.*)` \| `(.+)` \|$/gm)];
  assert.equal(rows.length, 14);
  for (const [, name, written, bytes] of rows) {
    const json = `[${written.replace(/h'(\w*)'/g, '{"hex":"$1"}').replace(/(-?\d+)n\b/g, '{"digits":"$1"}')}]`;
    const fields = JSON.parse(json, (_, value) => (value?.hex ? unhex(value.hex) : value?.digits ? BigInt(value.digits) : value));
    assert.equal(fields[0], Reflect.get(kind, name.toUpperCase()));
    assert.equal(hex(encode(fields)), bytes.replaceAll(" ", ""), name);
    assert.deepEqual(decode(unhex(bytes)).items, fields, name);
  }
});

test("odd values stay what they are, and malformed bytes throw", () => {
  const values = ["\ufeffa", "😀".repeat(20_000), 2 ** 53 - 1, 1 - 2 ** 53, 2 ** 53, NaN, -(2n ** 127n), JSON.parse('{"__proto__":{"a":1}}')];
  assert.deepEqual(decode(encode(values)).items, values);
  for (const bytes of ["18", "61ff", "7bffffffffffffffff", "9bffffffffffffffff", "9f", "c100", "c200", "f7", "fb00"]) {
    assert.throws(() => decode(unhex(bytes)), bytes);
  }
});

test("wrong arguments and options fail their own call, and nothing is sent", async (t) => {
  const { cart, last } = await stage(t);
  last().welcome();
  /** @type {any} */
  const circle = {};
  circle.self = circle;
  const options = [{ timeout: "1" }, { timeout: NaN }, { key: 7 }, { metadata: { a: 1 } }, { metadata: ["a"] }, { timout: 1 }, { signal: {} }];
  const calls = [cart.add(circle), cart.add({ a: new Map() }), cart.add({ a: () => 1 }), ...options.map((wrong) => cart.add({}, wrong))];
  await Promise.all(calls.map((call) => assert.rejects(call, { code: "INVALID_ARGUMENT", outcome: "notSent" })));
  await assert.rejects(cart.add({ a: new Uint8Array(1 << 20) }), { code: "RESOURCE_EXHAUSTED", outcome: "notSent" });
  await assert.rejects(cart.add({}, { signal: AbortSignal.abort("enough") }), { code: "CANCELLED", outcome: "notSent", cause: "enough" });
  assert.deepEqual(last().of(kind.CALL), []);
});

test("a token is in the first frame and in no URL, and travels to other hosts only over TLS", async (t) => {
  let asked = 0;
  const { cart, last, connection } = await stage(t, { token: async () => `token ${++asked}` });
  assert.equal(last().url, "wss://gateway.test/qmesh/socket");
  const refused = assert.rejects(cart.total(), { code: "UNAUTHENTICATED", outcome: "notSent" });
  last().say(kind.REFUSED, { code: "UNAUTHENTICATED", outcome: "notSent", message: "expired" });
  await refused;
  assert.deepEqual([connection.state, connection.error?.code], ["offline", "UNAUTHENTICATED"]);
  const total = cart.total();
  await settle();
  last().welcome();
  assert.equal(last().sent[0][3], "token 2");
  last().say(kind.ANSWER, 1, 7n);
  assert.equal(await total, 7n);
  assert.throws(() => new Connection({ address: "http://gateway.test", token: "a" }), /TLS/);
  assert.throws(() => new Connection({ address: "https://gateway.test/?token=a" }), /without user and query/);
  assert.throws(() => client("shop.Cart"), /name the gateway/);
});

test("attempts have random pauses that grow to 30 s, and never end", async (t) => {
  const { connection, sockets, last, pass } = await stage(t);
  let random = 0.5;
  t.mock.method(Math, "random", () => random);
  for (let failures = 0; failures < 1100; failures++) {
    random = failures % 2 ? 0.25 : 0.5;
    last().cut();
    assert.equal(connection.state, "offline");
    await pass(random * Math.min(500 * 2 ** failures, 30_000) - 1);
    assert.equal(sockets.length, failures + 1);
    await pass(1);
    assert.equal(sockets.length, failures + 2);
  }
  last().welcome();
  assert.deepEqual([connection.state, connection.error], ["online", undefined]);
});

test("pings keep a connection, and silence ends it", async (t) => {
  const { connection, sockets, pass } = await stage(t);
  /** @type {string[]} */
  const states = [];
  connection.addEventListener("statechange", () => states.push(connection.state));
  const [first] = sockets;
  first.welcome();
  await pass(30_000);
  first.say(kind.PING);
  assert.deepEqual(first.of(kind.ACK), [[kind.ACK, 0]]);
  await pass(34_999);
  assert.deepEqual(states, ["online"]);
  await pass(1);
  assert.deepEqual([states, first.closed], [["online", "offline"], 4000]);
});

test("each silence doubles the next one, until a frame gets through", async (t) => {
  const { connection, cart, last, pass } = await stage(t);
  last().welcome();
  const large = cart.a();
  const isCutAfter = async (/** @type {number} */ milliseconds) => {
    await pass(milliseconds - 1);
    assert.equal(connection.state, "online");
    await pass(1);
    assert.equal(connection.state, "offline");
    await pass(500);
    last().welcome({ received: 1 });
    last().say(kind.ACK, 1);
  };
  for (const seconds of [35, 70, 140, 280, 560, 560]) await isCutAfter(seconds * 1000);
  last().say(kind.ANSWER, 1, "a");
  assert.equal(await large, "a");
  await isCutAfter(35_000);
});

test("a call that the gateway never got is sent again with the time that is left, unless it was aborted", async (t) => {
  const { cart, last, pass } = await stage(t);
  last().welcome();
  const abort = new AbortController();
  const [arrived, lost, aborted] = [cart.a(), cart.b({}, { timeout: 9000 }), cart.c({}, { signal: abort.signal })];
  last().cut();
  abort.abort();
  await assert.rejects(aborted, { code: "CANCELLED", outcome: "unknown" });
  await pass(2000);
  last().welcome({ received: 1 });
  const [, again, ...more] = last().sent;
  assert.deepEqual([again[3], again[6], more], ["b", 7000, []]);
  last().say(kind.ANSWER, 1, "a");
  last().say(kind.ANSWER, again[1], "b");
  assert.deepEqual(await Promise.all([arrived, lost]), ["a", "b"]);
});

test("after a minute offline, sent calls are unknown, and the others go on", async (t) => {
  const { cart, last, pass } = await stage(t);
  last().welcome();
  const sent = assert.rejects(cart.a(), { code: "UNKNOWN", outcome: "unknown" });
  last().cut();
  const [waiting, late] = [cart.b(), assert.rejects(cart.c({}, { timeout: 5000 }), { code: "DEADLINE_EXCEEDED", outcome: "notSent" })];
  await pass(59_000);
  await pass(1000);
  await Promise.all([sent, late]);
  last().welcome({ session: 2 });
  assert.deepEqual([last().sent[0][4], last().of(kind.CALL).map((call) => call[3])], [null, ["b"]]);
  last().say(kind.ANSWER, 1, "b");
  assert.equal(await waiting, "b");
});

test("calls wait for room in the session, and their number is bounded", async (t) => {
  const { cart, last, connection } = await stage(t);
  last().welcome({ calls: 1 });
  const calls = Promise.allSettled(Array.from({ length: 4097 }, () => cart.a()));
  await assert.rejects(cart.a(), { code: "RESOURCE_EXHAUSTED", outcome: "notSent" });
  last().say(kind.ANSWER, 1, null);
  assert.deepEqual(last().sent.map(([sent]) => sent), [kind.HELLO, kind.CALL, kind.ACK, kind.CALL]);
  connection.close();
  const outcomes = (await calls).map((call) => (call.status === "rejected" ? call.reason.outcome : "answer"));
  assert.deepEqual([outcomes.slice(0, 3), last().closed], [["answer", "unknown", "notSent"], 1000]);
  await assert.rejects(cart.a(), { code: "CANCELLED", outcome: "notSent" });
});

test("a burst is paced, long calls leave room for others, and a session that stays full refuses", async (t) => {
  const { cart, last, pass } = await stage(t);
  last().welcome({ calls: 150 });
  void Promise.allSettled(Array.from({ length: 150 }, () => cart.a()));
  assert.equal(last().of(kind.CALL).length, 100);
  await pass(250);
  assert.equal(last().of(kind.CALL).length, 150);
  const refusal = { code: "RESOURCE_EXHAUSTED", outcome: "notSent" };
  await Promise.all([assert.rejects(cart.a(), refusal), pass(5000)]);
  await assert.rejects(cart.a(), refusal);
  last().say(kind.ANSWER, 1, null);
  const short = cart.a();
  last().say(kind.ANSWER, 151, "served");
  assert.equal(await short, "served");
});

test("an upload takes items only while it has credit, and is closed with its call", async (t) => {
  const { cart, last } = await stage(t);
  last().welcome();
  let [made, isClosed] = [0, false];
  function* items() {
    try {
      for (;;) yield ++made;
    } finally {
      isClosed = true;
    }
  }
  const sum = cart.sum({}, items());
  await settle();
  assert.equal(made, 0);
  last().say(kind.CREDIT, 1, 131);
  await settle();
  assert.deepEqual(last().of(kind.ITEM).map((item) => item[2]), [1, 2, 3]);
  last().say(kind.ANSWER, 1, 6);
  await Promise.all([sum, settle()]);
  assert.deepEqual([made, isClosed], [3, true]);
});

test("a gateway that breaks the protocol loses its session", async (t) => {
  const { cart, last, connection } = await stage(t);
  last().welcome();
  const call = assert.rejects(cart.a(), { outcome: "unknown" });
  last().say(kind.ANSWER, 99, null);
  await call;
  assert.match(String(connection.error), /broken the protocol/);
});
