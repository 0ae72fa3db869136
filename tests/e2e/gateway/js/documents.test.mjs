// Documents with y-websocket 1.5 to 3.1 and pycrdt. The server of y-websocket 2.1 is the reference.
//
//     node tests/e2e/gateway/js/documents.test.mjs target/debug target/python/bin/python

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { describe, test } from "node:test";
import { inspect, promisify } from "node:util";

import { freePort, Program, repository, require, scratch, until } from "./programs.mjs";
import { gateway, Node, OPEN, qmesh, sleep, ws, Y } from "./replicas.mjs";

/** @import { TestContext } from "node:test" */
/** @import { Doc } from "yjs" */

const VERSIONS = ["y-websocket-1", "y-websocket-2", "y-websocket-3.0", "y-websocket"];
const [ADA, BOB] = ["a".repeat(24), "b".repeat(24)];
const HALF = "a😀".slice(0, 2);
const COLUMNS = { todo: 1, doing: 2, review: 3, done: { z: 1, y: 2, x: 3, w: 4 } };
// Each provider listens for the exit.
process.setMaxListeners(0);

/** Edits that a client makes before it connects. @type {Record<string, (doc: Doc) => void>} */
const SCRIPTS = {
  text: (doc) => doc.getText("text").insert(0, "offline work"),
  order(doc) {
    doc.getMap("map").set("columns", COLUMNS);
    doc.getText("text").insert(0, "x", { link: COLUMNS });
    doc.getText("text").insertEmbed(1, COLUMNS);
  },
  marks(doc) {
    doc.getText("text").insert(0, "x", { link: { title: HALF, [HALF]: "\\ud83d" }, size: 1e19 });
    doc.getText("text").insertEmbed(1, { numbers: [1e19, -1e19, 1e300, 5e-324, 2 ** 63], title: HALF });
  },
  values: (doc) => void doc.getMap("map").set("all", [-0, NaN, -Infinity, 5n, -(2n ** 63n), 2 ** 53, 0.1, undefined, new Uint8Array([1]), "\0"]),
  types(doc) {
    const [map, hook] = [doc.getMap("map"), new Y.XmlHook("chart")];
    map.set("bytes", new Uint8Array([9, 8]));
    map.set("page", new Y.Doc({ guid: "page-1", meta: COLUMNS, autoLoad: true }));
    map.set("hook", hook).set("kind", "pie");
  },
  overwritten(doc) {
    new Y.UndoManager(doc.getMap("map"));
    for (const value of [1, 2, 3, 4]) doc.getMap("map").set("key", value);
  },
  large(doc) {
    for (const image of "abcdef") doc.getText("text").insertEmbed(0, { image: image.repeat(1_200_000) });
  },
  undone(doc) {
    const undo = new Y.UndoManager(doc.getText("text"));
    doc.getText("text").insertEmbed(0, { image: "x".repeat(12_000_000) });
    undo.undo();
    doc.getText("text").insert(0, "typed");
  },
};

/** Shows the order of keys, and values that JSON lacks. @param {Doc} doc */
function content(doc) {
  const plain = (/** @type {any} */ it) => (it instanceof Y.Doc ? [it.guid, it.meta, it.autoLoad] : [it.hookName, it.toJSON?.() ?? it]);
  const map = [...doc.getMap("map")].map(([key, value]) => [key, plain(value)]);
  return inspect([doc.getText("text").toDelta(), map], { depth: null, maxStringLength: 100 });
}

/** Connects a client, and records its close codes. @param {TestContext} t @param {string} url @param {string} name @param {any} [options] */
function open(t, url, name, { doc = new Y.Doc(), version = "y-websocket", ...options } = {}) {
  const provider = new (require(version).WebsocketProvider)(url, name, doc, { disableBc: true, WebSocketPolyfill: ws, ...options });
  t.after(() => (provider.destroy(), provider.awareness.destroy()));
  provider.codes = [];
  provider.on("connection-close", (/** @type {any} */ event) => event && provider.codes.push(event.code));
  return Object.assign(provider, { text: doc.getText("text") });
}

/** Connects, closes within the event `sync`, and returns the document. @param {Parameters<typeof open>} parameters */
async function visit(...parameters) {
  const provider = open(...parameters);
  let hasSynced = false;
  provider.once("sync", () => ((hasSynced = true), provider.destroy()));
  await until(() => hasSynced || provider.codes.some((/** @type {number} */ code) => code >= 4400));
  assert.ok(hasSynced, `${parameters[2]} is refused with ${provider.codes}`);
  return provider.doc;
}

/** @param {(doc: Doc) => void} script */
function written(script, clientID = 1) {
  const doc = Object.assign(new Y.Doc(), { clientID });
  script(doc);
  return doc;
}

/** Starts an owner and a gateway. Bob may only read, and only some names. @param {string} mesh */
async function start(mesh) {
  writeFileSync(join(scratch, `${mesh}.tokens`), `ada ${ADA}\nbob ${BOB}\n`);
  const writers = ["node/*", "client/cli", "client/ada", "client/anonymous"].flatMap((it) => ["--write", `${it}=*`]);
  const owner = await new Node(mesh, "store", "map", "serve", ...writers, "--read", "client/bob=open-*").ready();
  const restricted = ["Changes/list", "Documents/delete", "Documents/forget"].flatMap((it) => ["--gateway-allow", `replica.${it}`]);
  const front = await gateway(mesh, "front", [...OPEN, ...restricted, "--tokens", `${mesh}.tokens`]);
  /** @param {string} path @param {object} [body] */
  const http = (path, body, token = ADA) =>
    fetch(`http://127.0.0.1:${front.port}/${path}`, {
      headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
      ...(body && { method: "POST", body: JSON.stringify(body) }),
    });
  return { owner, front, http, url: `ws://127.0.0.1:${front.port}/qmesh/yjs` };
}

/** The guide's indexer. @param {(path: string, body?: object) => Promise<any>} http @param {Map<string, any>} index @param {any} state */
async function indexOnePage(http, index, state) {
  const listed = await http("replica.Changes/List", { kind: "document", cursor: state.cursor, wait_ms: 1000 });
  if (!listed.ok) throw new Error(await listed.text());
  const page = await listed.json();
  if (page.reset) state.unseen = new Set(index.keys());
  for (const { name } of page.changes) {
    const response = await http(`qmesh/documents/${encodeURIComponent(name)}`);
    if (response.ok) index.set(name, await response.json());
    else if (response.status === 404) index.delete(name);
    else throw new Error(await response.text());
    state.unseen.delete(name);
  }
  if (!page.has_more) for (const name of state.unseen) index.delete(name);
  state.cursor = page.cursor;
}

describe("documents", { concurrency: true, timeout: 600_000 }, () => {
  test("the same scripts leave the same documents as in the reference server", async (t) => {
    const [{ owner, url }, port] = await Promise.all([start("same"), freePort()]);
    const server = join(dirname(require.resolve("y-websocket-2/package.json")), "bin/server.cjs");
    await new Program("env", "-i", "HOST=127.0.0.1", `PORT=${port}`, process.execPath, server).says(/running/);
    const reference = `ws://127.0.0.1:${port}`;
    const compare = async (/** @type {string} */ name) => assert.equal(content(await visit(t, url, name)), content(await visit(t, reference, name)));
    for (const [number, [name, script]] of Object.entries(SCRIPTS).entries()) {
      await t.test(name, async () => {
        const [watchers, expected] = [[url, reference].map((it) => open(t, it, name)), content(written(script))];
        await until(() => watchers.every((it) => it.synced));
        for (const it of [reference, url]) await visit(t, it, name, { doc: written(script), version: VERSIONS[number % 4] });
        assert.equal(content(await visit(t, url, name)), expected);
        await until(() => watchers.every(({ doc }) => content(doc) === expected));
        for (const watcher of watchers) watcher.destroy();
      });
    }
    await t.test("pycrdt", async () => {
      const script = join(repository, "tests/e2e/gateway/documents.py");
      for (const client of ["7", "8"]) {
        const outputs = await Promise.all([url, reference].map((it) => promisify(execFile)(process.argv[3], [script, `${it}/text`, client])));
        assert.equal(outputs[0].stdout, outputs[1].stdout);
        await compare("text");
      }
    });
    await t.test("after a compaction, and a kill right after `sync`", async () => {
      const pad = (/** @type {Doc} */ doc) => doc.getText("text").insert(0, "p".repeat(70_000));
      for (const it of [reference, url]) for (const name of Object.keys(SCRIPTS)) await visit(t, it, name, { doc: written(pad, 2) });
      await owner.restart();
      for (const name of Object.keys(SCRIPTS)) await compare(name);
    });
  });

  for (const signal of /** @type {const} */ (["SIGKILL", "SIGSTOP"])) {
    test(`all versions go offline after a ${signal} of the owner, and lose nothing`, async (t) => {
      const { owner, url } = await start(signal);
      const editors = VERSIONS.map((version) => open(t, url, "d", { version }));
      await until(() => editors.every((it) => it.synced));
      owner.program.signal(signal);
      const since = performance.now();
      editors[0].text.insert(0, "a");
      editors[1].text.insert(0, "a");
      await until(() => editors.every((it) => !it.wsconnected && !it.synced));
      t.diagnostic(`offline after ${Math.round(performance.now() - since)} ms`);
      // The gateway still has this client's edit.
      editors.shift().destroy();
      await sleep(1000);
      assert.ok(editors.every((it) => !it.wsconnected && it.codes[0] === 1013));
      await (signal === "SIGKILL" ? owner.restart() : owner.program.signal("SIGCONT"));
      await until(() => editors.every((it) => it.synced && it.text.toString() === "aa"));
    });
  }

  test("a gateway without tokens ignores the token of a proxy", async (t) => {
    await new Node("proxied", "store", "map", "serve").ready();
    const { port } = await gateway("proxied", "front");
    await visit(t, `ws://127.0.0.1:${port}/qmesh/yjs`, "d", { params: { auth: "for the proxy" } });
  });

  test("a viewer that is ahead of a restored document is not synced", async (t) => {
    const { url } = await start("restored");
    await visit(t, url, "open-plan", { doc: written(SCRIPTS.text) });
    await qmesh("restored", "backup", "before");
    const viewer = open(t, url, "open-plan", { params: { auth: BOB } });
    await until(() => viewer.synced);
    await visit(t, url, "open-plan", { doc: written(SCRIPTS.text, 2) });
    await until(() => viewer.text.length === 24);
    await qmesh("restored", "restore", "before", "--replace");
    await visit(t, url, "open-plan", { doc: written(SCRIPTS.text, 3) });
    await until(() => viewer.text.length === 36);
    assert.equal(viewer.synced, false);
  });

  test("an open editor does not undo the return to a saved version", async (t) => {
    const { http, url } = await start("version");
    const editor = open(t, url, "d", { doc: written(SCRIPTS.text) });
    editor.text.insert(0, "later ");
    await until(() => editor.synced);
    for (const method of ["Delete", "Forget"]) assert.equal(await (await http(`replica.Documents/${method}`, { name: "d" })).json(), true);
    await visit(t, url, "d", { doc: written(SCRIPTS.text) });
    await until(() => editor.codes.includes(4410));
    assert.deepEqual(await (await http("qmesh/documents/d")).json(), { text: "offline work" });
    for (const hadTombstone of [true, false]) assert.equal(await (await http("replica.Documents/Forget", { name: "d" })).json(), hadTombstone);
  });

  test("through a gateway", async (t) => {
    const { owner, front, http, url } = await start("plain");
    const read = async (/** @type {string} */ name) => /** @type {any} */ (await (await http(`qmesh/documents/${name}`)).json());

    await t.test("all versions authenticate, and a refused one is logged and slowed", async (t) => {
      const since = performance.now();
      const refused = VERSIONS.map((version) => open(t, url, version, { version, params: { auth: "c".repeat(24) }, protocols: ["yjs", `bearer.${"c".repeat(24)}`] }));
      await until(() => refused.slice(1, 3).every((it) => it.codes.length >= 2));
      assert.ok(performance.now() - since > 3000);
      await until(() => refused[0].codes.length >= 2);
      assert.deepEqual(refused.map((it) => it.codes), [[4401, 4401], [4401, 4401], [4401, 4401], [4401]]);
      for (const version of VERSIONS) await visit(t, url, "open-empty", { version, params: { auth: BOB } });
      await assert.rejects(visit(t, url, "secret", { version: VERSIONS[0], params: { token: BOB } }), /4403/);
      await front.program.says(/a Yjs client is refused.*client\/bob has no right to read/);
      assert.doesNotMatch(front.program.output, /b{24}|c{24}/);
    });

    await t.test("a reader with earlier edits follows the document, but is not synced", async (t) => {
      await visit(t, url, "open-plan", { doc: written(SCRIPTS.text) });
      const reader = open(t, url, "open-plan", { doc: written(SCRIPTS.text, 2), protocols: ["yjs", `bearer.${BOB}`] });
      await until(() => reader.text.length === 24);
      assert.equal(reader.synced, false);
      await front.program.says(/a Yjs client is refused.*may only read/);
    });

    await t.test("the advice for an edit that is too large works", async (t) => {
      const editor = open(t, url, "full");
      const undo = new Y.UndoManager(editor.text);
      await until(() => editor.synced);
      for (const bytes of [9e6, 34e6]) {
        undo.stopCapturing();
        editor.text.insertEmbed(0, { image: "x".repeat(bytes) });
        await until(() => !editor.shouldConnect);
        assert.equal(editor.codes.at(-1), 4413);
        undo.undo();
        editor.text.insert(0, "typed ");
        if (bytes > 32 << 20) break;
        editor.connect();
        await until(() => editor.synced);
      }
      await visit(t, url, "full", { doc: written((copy) => Y.applyUpdate(copy, Y.encodeStateAsUpdate(editor.doc))) });
      assert.deepEqual(await read("full"), { text: "typed typed " });
      await front.program.says(/a Yjs client is refused.*too large/);
    });

    await t.test("HTTP reads a document as JSON and as an update, under the rights", async (t) => {
      const doc = written((doc) => {
        for (const script of [SCRIPTS.order, SCRIPTS.marks, SCRIPTS.types]) script(doc);
        const paragraph = new Y.XmlElement("p");
        doc.getXmlFragment("xml").push([paragraph]);
        paragraph.setAttribute("id", "7");
        paragraph.push([new Y.XmlText("a < 😀")]);
        doc.getArray("list").push([1.5, "a", [NaN, 5n], new Y.Text(), new Y.Array()]);
      });
      await visit(t, url, "a/ü", { doc });
      const map = { bytes: [9, 8], columns: COLUMNS, hook: { kind: "pie" }, page: { guid: "page-1" } };
      const xml = [{ name: "p", attributes: { id: "7" }, children: ["a < 😀"] }];
      assert.equal(JSON.stringify(await read("a/ü")), JSON.stringify({ list: [1.5, "a", [null, 5], "", []], map, text: "xx", xml }));
      const update = new Uint8Array(await (await http("qmesh/documents/a/ü?format=yjs")).arrayBuffer());
      assert.equal(content(written((copy) => Y.applyUpdate(copy, update), 9)), content(doc));
      const requests = [["open-plan", BOB], ["a/ü", BOB], ["a/ü", "c".repeat(24)], ["absent", ADA], ["a/ü?format=pdf", ADA]];
      const responses = await Promise.all(requests.map(([name, token]) => http(`qmesh/documents/${name}`, undefined, token)));
      assert.deepEqual(responses.map((it) => it.status), [200, 403, 401, 404, 400]);
    });

    const deletions = {
      method: async (/** @type {string} */ name) => assert.equal((await http("replica.Documents/Delete", { name })).status, 200),
      command: (/** @type {string} */ name) => qmesh("plain", "state", "delete", "replica.DocumentOwner", name),
    };
    for (const [way, remove] of Object.entries(deletions)) {
      await t.test(`a deletion by ${way} closes the room, and no copy undoes it`, async (t) => {
        const name = `open-${way}`;
        const clients = [{}, { version: VERSIONS[0] }, { params: { auth: BOB } }].map((options) => open(t, url, name, options));
        await until(() => clients.every((it) => it.synced));
        const doc = await visit(t, url, name, { doc: written(SCRIPTS.text) });
        await until(() => clients.every((it) => it.text.length));
        const typing = setInterval(() => clients[1].text.insert(0, "x"), 10);
        await remove(name).finally(() => clearInterval(typing));
        clients[0].doc.getMap("map").set("late", true);
        await until(() => clients.every((it) => it.codes.includes(4410)));
        for (const client of clients) client.destroy();
        await assert.rejects(visit(t, url, name, { doc, params: { auth: ADA } }), /4410/);
        assert.equal((await http(`qmesh/documents/${name}`)).status, 404);
        await visit(t, url, name, { doc: written((doc) => doc.getText("text").insert(0, "!"), 2) });
        assert.equal((await http("replica.Documents/Delete", { name }, BOB)).status, 403);
        assert.deepEqual(await read(name), { text: "!" });
        await http("replica.Documents/Forget", { name });
        await visit(t, url, name, { doc });
        assert.deepEqual(await read(name), { text: "offline work!" });
      });
    }

    await t.test("an indexer that starts late, or is away during a restart or an import, misses nothing", async (t) => {
      const [index, state] = [new Map(), {}];
      let failure = "";
      const has = (/** @type {string[]} */ ...names) =>
        until(async () => {
          await indexOnePage(http, index, state).catch((error) => (failure = error.message));
          return [...index.keys()].sort().join() === [...names, "open-command", "open-method", "open-plan"].join();
        }, () => `${names} in ${[...index.keys()]}: ${failure}`);
      await has("a/ü", "full");
      await qmesh("plain", "state", "export", "replica.DocumentOwner", "documents.jsonl");
      await visit(t, url, "new", { doc: written(SCRIPTS.text) });
      await deletions.command("full");
      await has("a/ü", "new");
      await visit(t, url, "new", { doc: written(SCRIPTS.text, 2) });
      await deletions.method("a/ü");
      await owner.restart();
      await has("new");
      assert.equal(index.get("new").text, "offline work".repeat(2));
      await assert.rejects(visit(t, url, "a/ü", { doc: written(SCRIPTS.text) }), /4410/);
      await qmesh("plain", "state", "import", "replica.DocumentOwner", "documents.jsonl", "--replace");
      await has("a/ü", "full");

      const list = async (/** @type {object} */ more) => /** @type {any} */ (await (await http("replica.Changes/List", { kind: "map", ...more }, BOB)).json());
      for (const name of ["open-flags", "secret"]) await http("replica.Maps/Set", { name, key: "k", value: 1 });
      const { changes, cursor } = await list({});
      assert.deepEqual(changes, [{ name: "open-flags", revision: "1", deleted: false }]);
      await qmesh("plain", "state", "delete", "replica.MapOwner", "open-flags");
      assert.deepEqual((await list({ cursor })).changes, [{ name: "open-flags", revision: "0", deleted: true }]);
    });
  });
});
