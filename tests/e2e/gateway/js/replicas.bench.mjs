// Benchmarks maps beside NATS KV, and documents beside the Yjs reference server. `tests/long replicas` runs it.
//
//     node tests/e2e/gateway/js/replicas.bench.mjs target/release NATS_SERVER YJS_SERVER

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { readFileSync, statSync, writeFileSync } from "node:fs";
import { createConnection } from "node:net";
import { join } from "node:path";
import process from "node:process";
import { test } from "node:test";

import { client } from "../../../../services/js/src/index.js";
import { built, freePort, Program, scratch, until } from "./programs.mjs";
import { connect, nats, Node, OPEN, sleep, ws, Y } from "./replicas.mjs";

/** @import { TestContext } from "node:test" */

/** @typedef {{ put(key: string, value: string): Promise<unknown>, watch(seen: (value: string) => void): Promise<void> }} Store */

const [SECONDS, WRITERS, WATCHERS, WATCHED_PER_SECOND, EDITORS] = [5, 64, 100, 100, 20];
const VALUE = "v".repeat(64);

/** One process with the owners and a gateway, like its peers. @param {string} mesh */
async function qmeshServer(mesh) {
  const port = await freePort();
  const node = await new Node(mesh, "store", "map", "serve", "--gateway", String(port), ...OPEN).ready();
  return { port, node };
}

/** @param {TestContext} t @param {number} port @returns {Store} */
function qmeshStore(t, port) {
  const maps = client("replica.Maps", connect(t, port));
  return {
    put: (key, value) => maps.set({ name: "bench", key, value }),
    watch: async (seen) => consume(await maps.watch({ name: "bench" }), ({ key, value }) => key?.startsWith("watched") && seen(value)),
  };
}

/** @param {import("@nats-io/kv").KV} bucket @returns {Store} */
const natsStore = (bucket) => ({
  put: (key, value) => bucket.put(key, value),
  watch: async (seen) => consume(await bucket.watch(), (entry) => entry.key.startsWith("watched") && seen(entry.string())),
});

/** @typedef {{ port: number, hello: string, request(key: string, writer: number): string, stored: RegExp }} Wire */

/** @param {number} port @returns {Wire} */
const qmeshWire = (port) => ({
  port,
  hello: "",
  request(key) {
    const body = JSON.stringify({ name: "bench", key, value: VALUE });
    return `POST /replica.Maps/Set HTTP/1.1\r\nhost: 127.0.0.1:${port}\r\ncontent-type: application/json\r\ncontent-length: ${body.length}\r\n\r\n${body}`;
  },
  stored: /^HTTP\/1.1 200/,
});

/** @param {number} port @returns {Wire} */
const natsWire = (port) => ({
  port,
  hello: 'CONNECT {"verbose":false}\r\nSUB reply.WRITER 1\r\n',
  request: (key, writer) => `PUB $KV.bench.${key} reply.${writer} ${VALUE.length}\r\n${VALUE}\r\n`,
  stored: /"seq":[1-9]/,
});

/** Overwrites 1,000 keys with one socket per writer, and without a client library. @param {Wire} wire @param {(count: number) => boolean} goesOn */
function writeDirectly({ port, hello, request, stored }, goesOn) {
  const progress = { started: 0, finished: 0 };
  const writer = async (/** @type {unknown} */ _, /** @type {number} */ index) => {
    const socket = createConnection({ port, host: "127.0.0.1", noDelay: true }).setEncoding("latin1");
    const next = () => (goesOn(progress.started) ? socket.write(request(`k${progress.started++ % 1000}`, index)) : socket.destroy());
    socket.on("data", (/** @type {string} */ text) => stored.test(text) && (progress.finished++, next()));
    socket.write(hello.replace("WRITER", String(index)));
    next();
    await once(socket, "close");
  };
  return { progress, finished: Promise.all(Array.from({ length: WRITERS }, writer)) };
}

/** @template T @param {AsyncIterable<T>} items @param {(item: T) => void} take */
function consume(items, take) {
  (async () => {
    for await (const item of items) take(item);
  })().catch((error) => assert.match(error.message, /the connection was closed/));
}

/** Returns the increase of a count per second, after a warm-up. @param {() => number} count */
async function rate(count) {
  await sleep(1000);
  const [before, started] = [count(), performance.now()];
  await sleep(SECONDS * 1000);
  return Math.round(((count() - before) * 1000) / (performance.now() - started));
}

/** Overwrites 1,000 keys. @param {Store} store @param {(count: number) => boolean} goesOn */
function write(store, goesOn) {
  const progress = { started: 0, finished: 0 };
  const writer = async () => {
    for (; goesOn(progress.started); progress.finished++) await store.put(`k${progress.started++ % 1000}`, VALUE);
  };
  return { progress, finished: Promise.all(Array.from({ length: WRITERS }, writer)) };
}

/** @param {(goesOn: () => boolean) => ReturnType<typeof write>} start */
async function writeRate(start) {
  let goesOn = true;
  const { progress, finished } = start(() => goesOn);
  const writes = await rate(() => progress.finished);
  goesOn = false;
  await finished;
  return writes;
}

/** @param {TestContext} t @param {string} name @param {() => Store | Promise<Store>} open @param {Wire} wire */
async function measureMap(t, name, open, wire) {
  const store = await open();
  await store.put("first", VALUE);
  t.diagnostic(`${name}: ${await writeRate((goesOn) => write(store, goesOn))} writes/s with its client`);
  t.diagnostic(`${name}: ${await writeRate((goesOn) => writeDirectly(wire, goesOn))} writes/s on sockets`);
  /** @type {number[]} */
  const latencies = [];
  for (let count = 0; count < WATCHERS; count++) await (await open()).watch((value) => latencies.push(performance.now() - Number(value)));
  await sleep(5000);
  // Latency counts from the scheduled time, so that a stall is not omitted.
  const [started, puts] = [performance.now(), /** @type {Promise<unknown>[]} */ ([])];
  for (let count = 0; count < (SECONDS + 1) * WATCHED_PER_SECOND; count++) {
    const due = started + (count * 1000) / WATCHED_PER_SECOND;
    while (performance.now() < due) await sleep(1);
    // A NATS watcher that lags skips overwritten values.
    puts.push(store.put(`watched${count}`, String(due)));
  }
  await Promise.all(puts);
  await until(() => latencies.length === puts.length * WATCHERS);
  const sorted = latencies.slice(WATCHED_PER_SECOND * WATCHERS).sort((a, b) => a - b);
  const [p50, p99] = [0.5, 0.99].map((share) => sorted[Math.floor(share * sorted.length)].toFixed(1));
  t.diagnostic(`${name}: to ${WATCHERS} watchers p50 ${p50} ms, p99 ${p99} ms`);
}

/** Each editor keeps `window` keystrokes in flight. Both servers echo an update to its author. @param {TestContext} t @param {string} name @param {string} url @param {number} window */
async function measureDocument(t, name, url, window) {
  let [deliveries, goesOn] = [0, true];
  const editors = Array.from({ length: EDITORS }, async (_, index) => {
    const [socket, doc] = [new ws.WebSocket(url), new Y.Doc()];
    // A one-byte id, at a fixed offset of each update.
    doc.clientID = index + 1;
    doc.on("update", (update) => socket.send(Buffer.concat([Buffer.from([0, 2, update.length]), update])));
    const type = () => goesOn && doc.getText("text").insert(doc.getText("text").length, "x");
    socket.on("message", (/** @type {Buffer} */ message) => {
      if (message[0] !== 0 || message[1] !== 2) return;
      deliveries++;
      if (message[5] === doc.clientID) type();
    });
    await once(socket, "open");
    socket.send(Buffer.from([0, 0, 1, 0]));
    await once(socket, "message");
    return { socket, type };
  });
  const started = await Promise.all(editors);
  await sleep(2000);
  for (const { type } of started) Array.from({ length: window }, type);
  t.diagnostic(`${name}, ${window} in flight: ${await rate(() => deliveries)} deliveries/s`);
  goesOn = false;
  for (const { socket } of started) socket.terminate();
}

test("NATS KV", async (t) => {
  writeFileSync(join(scratch, "nats.conf"), "jetstream { sync_interval: always }");
  const { open, port } = await nats(t, process.argv[3], "-c", "nats.conf");
  await measureMap(t, "NATS KV", async () => natsStore(await (await open()).create("bench")), natsWire(port));
});

test("qmesh maps", async (t) => {
  const { port } = await qmeshServer("maps");
  const [rust] = await new Program(built("examples/writers"), "maps", String(WRITERS), String(SECONDS)).says(/^\d+$/m);
  t.diagnostic(`qmesh: ${rust} writes/s from another node`);
  await measureMap(t, "qmesh", () => qmeshStore(t, port), qmeshWire(port));
});

test("documents", async (t) => {
  const [{ port }, reference] = [await qmeshServer("documents"), await freePort()];
  await new Program("env", "HOST=127.0.0.1", `PORT=${reference}`, process.argv[4]).says(/running/);
  for (const window of [1, 16]) {
    await measureDocument(t, "Yjs reference server", `ws://127.0.0.1:${reference}/${window}`, window);
    await measureDocument(t, "qmesh", `ws://127.0.0.1:${port}/qmesh/yjs/${window}`, window);
  }
});

test("a million overwrites of 1,000 keys take the memory and disk of 1,000 keys", async (t) => {
  const { port, node } = await qmeshServer("sizes");
  await qmeshStore(t, port).watch(() => {});
  const sizesAfter = async (/** @type {number} */ writes) => {
    await writeDirectly(qmeshWire(port), (count) => count < writes).finished;
    const [, kib] = readFileSync(`/proc/${node.program.id}/status`, "utf8").match(/RssAnon:\s+(\d+)/) ?? [];
    const sizes = [Number(kib), statSync(join(scratch, "sizes/nodes/store/state-replica.MapOwner.db")).size / 1024];
    t.diagnostic(`after ${writes} writes: ${sizes[0]} KiB of memory, ${Math.round(sizes[1])} KiB on disk`);
    return sizes;
  };
  const [before, after] = [await sizesAfter(1000), await sizesAfter(1_000_000)];
  after.forEach((size, index) => assert.ok(size < 2 * before[index]));
});
