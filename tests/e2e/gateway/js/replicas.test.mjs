// Maps, presence and documents with real clients: @qmesh/client, y-websocket, and NATS KV as the model of maps.
//
//     node tests/e2e/gateway/js/replicas.test.mjs target/debug [SEEDS]

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, test } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { Presence, SharedMap } from "../../../../services/js/src/replicas.js";
import { scratch, until } from "./programs.mjs";
import { Proxy } from "./proxy.mjs";
import { connect, editor, gateway, nats, Node, qmesh, random, sleep, ws, Y } from "./replicas.mjs";

/** @import { TestContext } from "node:test" */

const SEEDS = Array.from({ length: Number(process.argv[3] ?? 1) }, (_, index) => index + 1);
const PIECES = ["a", "bc", " ", "é", "😀", "👩‍👩‍👧", "漢字", "\n"];

/** @param {string} mesh @param {string[]} flags */
const store = (mesh, ...flags) => new Node(mesh, "store", "map", "serve", ...flags).ready();
const content = (/** @type {import("yjs").Doc} */ doc) => [doc.getText("text").toDelta(), doc.getMap("map").toJSON(), doc.getXmlFragment("xml").toJSON()];

/** Makes one edit. Positions are arbitrary, so they also split emoji. @param {import("yjs").Doc} doc @param {(bound: number) => number} below */
function edit(doc, below) {
  const [text, map, xml, key] = [doc.getText("text"), doc.getMap("map"), doc.getXmlFragment("xml"), `k${below(4)}`];
  const [at, nested] = [below(text.length + 1), map.get(key)];
  const kind = below(12);
  if (kind < 5) text.insert(at, PIECES[below(PIECES.length)]);
  else if (kind === 5) text.delete(at, Math.min(below(4), text.length - at));
  // A format without effect would split an emoji on this client alone, even in plain Yjs.
  else if (kind === 6) text.format(at, Math.min(below(6), text.length - at), { size: below(1e9) });
  else if (kind === 7) map.set(key, below(2) ? new Y.Array() : { list: [below(1e12), -1.5, null, PIECES[4]] });
  else if (kind === 8 && nested instanceof Y.Array) nested.insert(below(nested.length + 1), [below(9), new Y.Text("inner")]);
  else if (kind === 9) map.delete(key);
  else if (kind === 10 && xml.length > 3) xml.delete(below(xml.length));
  else xml.insert(below(xml.length + 1), [new Y.XmlElement("p")]);
}

/** @param {TestContext} t @param {number} seed */
async function editUnderFaults(t, seed) {
  const [mesh, below, updates] = [`faults-${seed}`, random(seed), /** @type {Uint8Array[]} */ ([])];
  const owner = await store(mesh);
  const gateways = await Promise.all(["one", "two"].map((name) => gateway(mesh, name)));
  const editors = [0, 1, 0, 1, 0].map((index) => editor(t, gateways[index].port, "plan/ü"));
  for (const provider of editors) provider.doc.on("update", (update, origin) => origin === provider || updates.push(update));
  let isEditing = true;
  const faults = (async () => {
    for (const node of [owner, gateways[0], owner, gateways[1]]) await sleep(1000 + below(1000)).then(() => node.restart());
    owner.program.signal("SIGSTOP");
    // Long enough for the owner to be declared dead.
    await sleep(7000);
    owner.program.signal("SIGCONT");
    await sleep(1000);
  })().finally(() => (isEditing = false));
  while (isEditing) {
    const provider = editors[below(editors.length)];
    if (below(100) === 0) provider.disconnect();
    else if (below(20) === 0) provider.connect();
    edit(provider.doc, below);
    await sleep(5);
  }
  await faults;
  for (const provider of editors) provider.connect();
  const agree = (/** @type {typeof editors} */ all) =>
    until(() => {
      // After each remote transaction, a document deletes the formats that seem redundant then.
      const model = new Y.Doc();
      model.transact(() => updates.forEach((update) => Y.applyUpdate(model, update)));
      return all.every(({ doc }) => isDeepStrictEqual(content(doc), content(model)));
    });
  await agree(editors);
  assert.ok(editors[0].doc.getText("text").length > 100);
  // All that was broadcast is stored.
  for (const provider of editors) provider.disconnect();
  await owner.restart();
  await agree([editor(t, gateways[0].port, "plan/ü")]);
}

/** @param {TestContext} t @param {number} seed */
async function compareWithNats(t, seed) {
  const [mesh, below] = [`model-${seed}`, random(seed)];
  const bucket = await (await (await nats(t, "nats-server")).open()).create("model");
  await store(mesh);
  const map = new SharedMap("model", connect(t, (await gateway(mesh, "front")).port));
  /** The revisions that both gave to each key's values. @type {Record<string, [bigint, number][]>} */
  const revisions = {};
  const results = [0, 0];
  const conflict = (/** @type {any} */ error) => (error.code === "ABORTED" || /wrong last sequence/.test(error.message) ? null : Promise.reject(error));
  for (let step = 0; step < 600; step++) {
    const [key, value, kind] = [`k${below(6)}`, JSON.stringify([step, PIECES[below(PIECES.length)]]), below(6)];
    const [ours, theirs] = (revisions[key] ??= []).at(-1 - below(2)) ?? [];
    const start = [
      () => [map.set(key, value), bucket.put(key, value)],
      () => [map.delete(key).then(() => "deleted"), bucket.delete(key).then(() => "deleted")],
      () => [map.set(key, value, { ifRevision: 0n }), bucket.create(key, value)],
      () => [map.delete(key, { ifRevision: ours }).then(() => "deleted"), bucket.delete(key, { previousSeq: theirs }).then(() => "deleted")],
      () => [map.set(key, value, { ifRevision: ours }), bucket.update(key, value, Number(theirs))],
    ][ours ? Math.min(kind, 4) : 0];
    const [own, other] = await Promise.all(start().map((write) => write.catch(conflict)));
    assert.equal(own === null, other === null, `step ${step}`);
    results[Number(own === null)]++;
    if (typeof own === "bigint") revisions[key].push([own, Number(other)]);
    const entry = await bucket.get(key);
    assert.equal(map.get(key), entry?.operation === "PUT" ? entry.string() : undefined, `step ${step}`);
  }
  assert.ok(Math.min(...results) > 100, `${results}`);
}

/** Sends one update, and returns the code with which the gateway closes. @param {number} port @param {number[] | Uint8Array} update */
async function closeCodeFor(port, update) {
  const socket = new ws.WebSocket(`ws://127.0.0.1:${port}/qmesh/yjs/target`);
  await once(socket, "open");
  const length = [(update.length & 0x7f) | 0x80, ((update.length >> 7) & 0x7f) | 0x80, update.length >> 14];
  socket.send(Buffer.concat([Buffer.from([0, 2, ...length]), Buffer.from(update)]));
  return (await once(socket, "close"))[0];
}

describe("replicas", { concurrency: 2, timeout: 600_000 }, () => {
  for (const seed of SEEDS) {
    test(`Yjs clients equal a plain document after edits under faults, seed ${seed}`, (t) => editUnderFaults(t, seed));
    test(`a map and NATS KV agree on a random script, seed ${seed}`, (t) => compareWithNats(t, seed));
  }

  test("through a gateway", async (t) => {
    const [mesh, ada, bob] = ["plain", "a".repeat(24), "b".repeat(24)];
    writeFileSync(join(scratch, "tokens"), `ada ${ada}\nbob ${bob}\n`);
    const owner = await store(mesh, "--write", "node/*=*", "--write", "client/cli=*", "--write", "client/ada=*", "--write", "target", "--read", "client/bob=open-*");
    const { port } = await gateway(mesh, "front", ["--gateway-allow", "replica.*/*", "--tokens", "tokens", "--without-proof", "anonymous"]);
    const [asAda, asBob] = [connect(t, port, ada), connect(t, port, bob)];

    await t.test("rights are by name, for maps, presence and documents", async () => {
      await new SharedMap("open-flags", asAda).set("on", true);
      const flags = new SharedMap("open-flags", asBob);
      await flags.ready;
      assert.equal(flags.get("on"), true);
      await assert.rejects(flags.set("on", false), { code: "PERMISSION_DENIED", message: /client\/bob has no right to write/ });
      await assert.rejects(new SharedMap("secret", asBob).ready, { code: "PERMISSION_DENIED" });
      await new Presence("open-room", asBob).join("bob", null).joined;
      await assert.rejects(new Presence("secret", asBob).join("bob", null).joined, { code: "PERMISSION_DENIED" });
      const closed = (/** @type {string} */ token) => new Promise((resolve) => editor(t, port, "secret", token).on("closed", ({ code }) => resolve(code)));
      assert.deepEqual(await Promise.all([bob, "c".repeat(24)].map(closed)), [4403, 4401]);
      const [writer, reader] = [ada, bob].map((token) => editor(t, port, "open-plan", token));
      await until(() => reader.synced);
      reader.doc.getText("text").insert(0, "bob ");
      reader.awareness.setLocalState({ name: "bob" });
      await until(() => writer.awareness.getStates().get(reader.doc.clientID)?.name);
      writer.doc.getText("text").insert(0, "ada");
      await until(() => reader.doc.getText("text").length === 7);
      assert.equal(writer.doc.getText("text").toString(), "ada");
    });

    await t.test("a map has counters, expiry, idempotency keys and HTTP, and its watchers share one replica", async () => {
      const [map, ...others] = Array.from({ length: 40 }, () => new SharedMap("counts", asAda));
      await Promise.all(others.map(({ ready }) => ready));
      assert.deepEqual([await map.add("n", 2, { idempotencyKey: "k" }), await map.add("n", 2, { idempotencyKey: "k" })], [2n, 2n]);
      await map.set("brief", null, { ttlMs: 1500 });
      assert.equal(map.get("brief"), null);
      await until(() => others.every((other) => other.revision === 3n && other.entries().length === 1));
      const request = { method: "POST", headers: { authorization: `Bearer ${ada}`, "content-type": "application/json" } };
      const response = await fetch(`http://127.0.0.1:${port}/replica.Maps/Get`, { ...request, body: '{"name":"counts","key":"n"}' });
      assert.equal(/** @type {any} */ (await response.json()).value, 2);
      const reports = JSON.parse(await qmesh(mesh, "call", "replica.Maps/overview", "-o", "json"));
      const rows = reports.flatMap((/** @type {any} */ { node, rows }) => rows.filter((/** @type {any} */ row) => row.name === "counts").map((/** @type {any} */ row) => [node, row.readers]));
      assert.deepEqual(rows.sort(), [["front", 40], ["store", 1]]);
    });

    await t.test("hostile updates close their connection, and harm no document", async () => {
      const bystander = editor(t, port, "target");
      bystander.doc.getText("text").insert(0, "kept");
      const deep = new Y.Doc();
      for (let [depth, array] = [0, deep.getArray("a")]; depth < 200; depth++) array = /** @type {any} */ ((array.push([new Y.Array()]), array.get(0)));
      const nested = [1, 1, 7, 0, 8, 1, 1, 97, 1, ...Array.from({ length: 200_000 }, (_, index) => (index % 2 ? 1 : 117)), 126, 0];
      const updates = [nested, Y.encodeStateAsUpdate(deep), [0xff, 0xff, 0xff, 0xff, 0x0f], [1, 1, 7, 0, 4, 1, 1, 97, 2, 0xff, 0xfe, 0]];
      assert.deepEqual(await Promise.all(updates.map((update) => closeCodeFor(port, update))), [4413, 4413, 4400, 4400]);
      const { doc } = editor(t, port, "target");
      await until(() => doc.getText("text").toString() === "kept");
      assert.deepEqual([...doc.share.keys()], ["text"]);
    });

    await t.test("members outlast their owner, but not their holders, and a replica says when it is stale", async () => {
      const proxy = await Proxy.to(port);
      t.after(() => proxy.close());
      const [room, far] = [new Presence("room", asAda), new Presence("room", connect(t, proxy.port, ada))];
      const [watcher, silent] = [editor(t, port, "cursors", ada), editor(t, proxy.port, "cursors", ada)];
      const [seat, flags] = [room.join("here", 1), new SharedMap("open-flags", asAda)];
      await Promise.all([seat.joined, far.join("far", 2).joined, flags.ready]);
      seat.update(3);
      silent.awareness.setLocalState({ name: "far" });
      const seen = () => [room.members().map(({ value }) => value).sort(), watcher.awareness.getStates().get(silent.doc.clientID)?.name];
      await until(() => isDeepStrictEqual(seen(), [[2, 3], "far"]));
      assert.equal(room.members()[0].caller, "client/ada");
      const history = new Set();
      room.addEventListener("change", () => history.add(JSON.stringify(seen()[0])));
      await owner.program.stop("SIGKILL");
      await until(() => flags.stale);
      assert.equal(flags.get("on"), true);
      await owner.restart();
      await until(() => !flags.stale && !room.stale);
      await sleep(9000);
      assert.deepEqual([...history], ["[2,3]"]);
      // A slow restart takes Yjs clients offline.
      await until(() => seen()[1] === "far");
      // The holder stops responding, and its connection stays open.
      proxy.loses = "up";
      await until(() => isDeepStrictEqual(seen(), [[3], undefined]));
      seat.leave();
      await until(() => room.members().length === 0);
    });
  });
});
