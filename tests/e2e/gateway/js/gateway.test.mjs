// Tests the JavaScript client in Node.js against the `gateway` example, through a proxy that drops connections.
//
//     node tests/e2e/gateway/js/gateway.test.mjs target/debug

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { client, Connection, QmeshError } from "../../../../services/js/src/index.js";
import { built, freePort, Program, require, scratch, until } from "./programs.mjs";
import { Proxy } from "./proxy.mjs";

/** @import { TestContext } from "node:test" */
/** @import { ConnectionOptions } from "../../../../services/js/src/index.js" */

const LIMIT = { timeout: 60_000 };

const item = (/** @type {bigint} */ id, more = {}) => ({ id, name: "pear", cents: 1n, size: null, delivery: null, labels: {}, picture: null, ...more });
const upTo = (/** @type {number} */ last) => Array.from({ length: last }, (_, index) => index + 1);

/** @param {AsyncIterable<any>} stream */
async function collect(stream) {
  const items = [];
  for await (const next of stream) items.push(next);
  return items;
}

async function serve() {
  const program = new Program(built("examples/gateway"), "--serve", "127.0.0.1:0");
  const [, port] = await program.says(/http:\/\/127.0.0.1:(\d+)/);
  return { program, port: Number(port) };
}

/** @param {TestContext} t @param {number} port @param {ConnectionOptions} options */
async function connect(t, port, options = {}) {
  const proxy = await Proxy.to(port);
  const connection = new Connection({ address: `http://127.0.0.1:${proxy.port}`, ...options });
  t.after(() => {
    connection.close();
    proxy.close();
  });
  return { proxy, connection, cart: client("shop.Cart", connection) };
}

/** A new gateway with an empty cart, and a client. @param {TestContext} t @param {ConnectionOptions} [options] */
async function shop(t, options) {
  const { program, port } = await serve();
  t.after(() => program.stop("SIGKILL"));
  return { program, port, ...(await connect(t, port, options)) };
}

for (const [name, WebSocket] of [["Node.js", undefined], ["ws", require("ws")]]) {
  test(`calls of all shapes run at once, and values stay whole, with the WebSocket of ${name}`, LIMIT, async (t) => {
    const { cart, proxy } = await shop(t, { WebSocket });
    const odd = item(2n ** 64n - 1n, {
      name: "\ufeff12345",
      cents: -(2n ** 63n),
      size: "Large",
      delivery: { Locker: 2 ** 32 - 1 },
      labels: JSON.parse('{"__proto__":"AAAA","größe":"😀"}'),
      picture: Uint8Array.from({ length: 300_000 }, (_, index) => index),
    });
    assert.equal(await cart.addItem({ item: odd }), 1);
    assert.deepEqual([await cart.item({ id: odd.id }), await cart.total()], [odd, odd.cents]);
    const [added, numbers, prices, names] = await Promise.all([
      cart.addMany({}, [item(1n), item(2n)]),
      collect(cart.count({ to: 20, every_ms: 1 })),
      collect(cart.discount({ percent: 50 }, [200n, 2n ** 62n / 100n * 100n])),
      // After the slow calls with the picture, the service may predict a long wait for these and reject a shorter timeout.
      Promise.all(upTo(500).map(() => cart.whoami({}, LIMIT))),
    ]);
    assert.deepEqual([added, numbers, prices], [2, upTo(20), [100n, 2n ** 62n / 100n * 50n]]);
    assert.deepEqual(new Set(names), new Set(["client/anonymous"]));
    assert.deepEqual(await collect(await cart.list()), [item(1n), item(2n), odd]);
    assert.equal(await cart.clear(), null);
    await until(async () => (await cart.items()).length === 0);
    assert.equal(proxy.connections, 1);
  });
}

test("errors have a code and an outcome, and cost only their own call", LIMIT, async (t) => {
  const { cart, connection, proxy } = await shop(t);
  await assert.rejects(cart.removeItem({ id: 7n }), QmeshError);
  await assert.rejects(cart.removeItem({ id: 7n }), { code: "NOT_FOUND", outcome: "answered", error: { id: 7n }, message: "the cart has no item 7" });
  await assert.rejects(cart.addItem({ item: item(1n, { name: "" }) }), { code: "ABORTED", outcome: "answered", error: "Nameless" });
  const wrong = { code: "INVALID_ARGUMENT", outcome: "notSent" };
  await assert.rejects(cart.addItem({ item: item(2n ** 64n) }), { ...wrong, message: /item\.id/ });
  await assert.rejects(cart.item({ id: 2n ** 200n }), { ...wrong, message: /128 bits/ });
  await assert.rejects(cart.addMany(), { ...wrong, message: /takes a stream/ });
  await assert.rejects(cart.total({}, [1]), { ...wrong, message: /takes no stream/ });
  await assert.rejects(cart.total({}, { metadata: { Authorization: "a" } }), wrong);
  await assert.rejects(collect(cart.discount({ percent: 1 }, ["one"])), { code: "INVALID_ARGUMENT", outcome: "unknown" });
  await assert.rejects(cart.audit(), { code: "UNIMPLEMENTED", outcome: "notSent" });
  await assert.rejects(client("shop.Nothing", connection).get(), { outcome: "notSent", message: /shop.Nothing/ });
  await assert.rejects(cart.addItem({ item: item(1n, { picture: new Uint8Array(5 << 20) }) }), { code: "RESOURCE_EXHAUSTED", outcome: "notSent" });
  await assert.rejects(collect(cart.total()), /await it/);
  await assert.rejects(collect(cart.count({ to: 2, every_ms: 60_000 }, { timeout: 300 })), { code: "DEADLINE_EXCEEDED", outcome: "unknown" });
  assert.deepEqual([await cart.total(), proxy.connections], [0n, 1]);
});

test("abort, break and a source that throws end a call at the service, too", LIMIT, async (t) => {
  const { cart } = await shop(t);
  // More calls than a session has slots, so each must release its slot.
  for (let round = 0; round < 120; round++) {
    for await (const number of cart.count({ to: 1e9, every_ms: 1 })) if (number === 1) break;
  }
  // `addMany` has exclusive access to the cart until its stream ends, so `total` responds only after that.
  const abort = new AbortController();
  async function* waiting() {
    yield item(1n);
    abort.abort();
    await new Promise(() => {});
  }
  await assert.rejects(cart.addMany({}, waiting(), { signal: abort.signal }), { code: "CANCELLED", outcome: "unknown" });
  const cause = new Error("the disk is gone");
  function* failing() {
    yield item(2n);
    throw cause;
  }
  await assert.rejects(cart.addMany({}, failing()), { code: "CANCELLED", cause });
  assert.equal(typeof (await cart.total()), "bigint");
});

test("a reader that pauses stops its sender, and no other call", LIMIT, async (t) => {
  const { cart } = await shop(t);
  let made = 0n;
  function* prices() {
    for (;;) yield ++made;
  }
  const stream = await cart.discount({ percent: 0 }, prices());
  const rests = async () => {
    const before = made;
    await Promise.all([cart.total(), setTimeout(500)]);
    return made > 0n && made === before;
  };
  await until(rests);
  const paused = made;
  assert.ok(paused < 20_000n, `${paused} items are under way`);
  let expected = 0n;
  for await (const price of stream) {
    assert.equal(price, ++expected);
    if (expected > paused + 1000n) break;
  }
});

test("across cuts at any byte, no item is lost or doubled, and each call runs once", LIMIT, async (t) => {
  const { cart, proxy, connection } = await shop(t);
  const ids = upTo(300).map(BigInt);
  await cart.addMany({}, ids.map((id) => item(id)));
  let seed = 7;
  proxy.budget = () => 300 + ((seed = (seed * 48_271) % 2_147_483_647) % 12_000);
  proxy.cut();
  const prices = upTo(5000).map(BigInt);
  const [removed, numbers, echoed] = await Promise.all([
    // A second run would find no item.
    Promise.all(ids.map((id) => cart.removeItem({ id }))),
    collect(cart.count({ to: 1000, every_ms: 0 })),
    collect(cart.discount({ percent: 0 }, prices)),
  ]);
  assert.deepEqual([removed, numbers, echoed], [ids.map((id) => item(id)), upTo(1000), prices]);
  t.diagnostic(`${proxy.connections - 1} cuts`);
  assert.ok(proxy.connections > 15 && connection.state !== "closed");
});

test("a call gets its answer whether the call or the answer was lost", LIMIT, async (t) => {
  const { cart, proxy, port } = await shop(t);
  const { cart: observer } = await connect(t, port);
  for (const loses of /** @type {const} */ (["up", "down"])) {
    await cart.addItem({ item: item(1n) });
    proxy.loses = loses;
    const removed = cart.removeItem({ id: 1n });
    await until(async () => (await observer.items()).length === (loses === "up" ? 1 : 0));
    proxy.cut();
    assert.deepEqual(await removed, item(1n));
  }
});

test("at another gateway, sent calls are unknown, and those made offline run", LIMIT, async (t) => {
  const [{ cart, proxy, connection }, other] = await Promise.all([shop(t), shop(t)]);
  const unknown = { code: "UNKNOWN", outcome: "unknown" };
  const stream = assert.rejects(collect(await cart.count({ to: 1e9, every_ms: 10 })), unknown);
  proxy.loses = "down";
  const sent = assert.rejects(cart.addItem({ item: item(1n) }), unknown);
  [proxy.target, proxy.isDown] = [other.port, true];
  proxy.cut();
  await once(connection, "statechange");
  assert.equal(connection.state, "offline");
  const unsent = cart.addItem({ item: item(2n) });
  proxy.isDown = false;
  await Promise.all([stream, sent, unsent]);
  assert.deepEqual(await other.cart.items(), [item(2n)]);
});

test("a stream outlives its token, and a wrong token is refused", LIMIT, async (t) => {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  writeFileSync(join(scratch, "keys.json"), JSON.stringify({ keys: [publicKey.export({ format: "jwk" })] }));
  let tokens = 0;
  function token() {
    // Only the first token is short-lived.
    const claims = { sub: "ada", iss: "login", aud: "shop", exp: Math.ceil(Date.now() / 1000) + (tokens++ ? 600 : 4) };
    const signed = [{ alg: "EdDSA" }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
    return `${signed}.${sign(null, Buffer.from(signed), privateKey).toString("base64url")}`;
  }
  const port = await freePort();
  const jwt = ["--jwt-keys", "keys.json", "--jwt-issuer", "login", "--jwt-audience", "shop"];
  const program = new Program(built("examples/gateway"), "--gateway", `127.0.0.1:${port}`, "--gateway-allow", "client/ada=*", ...jwt);
  t.after(() => program.stop("SIGKILL"));

  const stranger = await connect(t, port, { token: "not a token of anybody" });
  await assert.rejects(stranger.cart.total(), { code: "UNAUTHENTICATED", outcome: "notSent" });
  const { cart, proxy } = await connect(t, port, { token });
  await until(() => cart.whoami().then((name) => name === "client/ada", () => false));
  let [expected, afterwards] = [0, 0];
  for await (const number of cart.count({ to: 1e9, every_ms: 10 })) {
    assert.equal(number, ++expected);
    if (tokens > 1 && ++afterwards > 100) break;
  }
  assert.equal(proxy.connections, 2);
});
