// Maps and presence through a gateway: an authorizer in gRPC, GraphQL, HTTP statuses, and odd values.
//
//     node tests/e2e/gateway/js/maps.test.mjs target/debug

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { generateKeyPairSync, sign } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { promisify } from "node:util";

import { Presence, SharedMap } from "../../../../services/js/src/replicas.js";
import { repository, require, scratch, until } from "./programs.mjs";
import { connect, editor, gateway, Node, OPEN, ws } from "./replicas.mjs";

/** @param {number} port @param {string} path @param {object | string} body @param {Record<string, string>} [headers] */
async function post(port, path, body, headers) {
  const request = { method: "POST", headers: { "content-type": "application/json", ...headers }, body: typeof body === "string" ? body : JSON.stringify(body) };
  const response = await fetch(`http://127.0.0.1:${port}/${path}`, request);
  return { status: response.status, body: /** @type {any} */ (await response.json()) };
}

/** Writes a key set, and returns a function that signs tokens. */
function issuer() {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  writeFileSync(join(scratch, "keys.json"), JSON.stringify({ keys: [publicKey.export({ format: "jwk" })] }));
  return (/** @type {object} */ claims) => {
    const parts = [{ alg: "EdDSA" }, { iss: "login", aud: "app", exp: Math.floor(Date.now() / 1000) + 3600, ...claims }];
    const message = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
    return `${message}.${sign(null, Buffer.from(message), privateKey).toString("base64url")}`;
  };
}

describe("maps", { concurrency: 2, timeout: 280_000 }, () => {
  test("an imported gRPC server decides by claims, and a revocation reaches open sockets", async (t) => {
    const [grpc, proto, token] = [require("@grpc/grpc-js"), join(repository, "examples/editor/rights.proto"), issuer()];
    const [server, asked] = [new grpc.Server(), new Set()];
    let isRevoked = false;
    server.addService(require("@grpc/proto-loader").loadSync(proto)["app.Rights"], {
      check(/** @type {any} */ { request: { caller, claims, kind, name } }, /** @type {Function} */ reply) {
        asked.add(`${caller} ${kind} ${name}`);
        if (name === "broken") reply({ code: grpc.status.INTERNAL, details: "an internal detail" });
        else reply(null, isRevoked ? {} : { right: claims?.fields?.role?.stringValue });
      },
    });
    const address = `grpc://127.0.0.1:${await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure())}`;
    t.after(() => server.forceShutdown());
    const owner = await new Node("asks", "store", "map", "serve", "--authorizer", "app.Rights").ready();
    await new Node("asks", "rights", "import", address, "--proto", proto).ready();
    const { port } = await gateway("asks", "front", [...OPEN, "--jwt-issuer", "login", "--jwt-audience", "app", "--jwt-keys", "keys.json"]);
    const [writer, viewer] = ["write", "read"].map((role) => token({ sub: "ada", role }));
    const set = (/** @type {string} */ bearer, name = "plan") => post(port, "replica.Maps/Set", { name, key: "k", value: 1 }, { authorization: `Bearer ${bearer}` });
    await until(async () => (await set(writer)).status === 200);
    assert.equal((await set(viewer)).status, 403);
    assert.equal((await post(port, "replica.Maps/Get", { name: "plan", key: "k" }, { "qmesh-claims": '{"role":"write"}', "replica-grant": "write" })).status, 403);
    const query = '{ replicaMaps_get(name: "plan", key: "k") { value } }';
    assert.equal((await post(port, "graphql", { query }, { authorization: `Bearer ${viewer}` })).body.data.replicaMaps_get.value, 1);
    const failed = await set(writer, "broken");
    assert.deepEqual([failed.status, /internal detail/.test(JSON.stringify(failed.body))], [503, false]);
    await owner.program.says(/the authorizer has failed/);

    const connection = connect(t, port, viewer);
    const [map, room, provider] = [new SharedMap("plan", connection), new Presence("plan", connection), editor(t, port, "plan", writer)];
    await Promise.all([map.ready, room.join("ada", null).joined, until(() => provider.synced)]);
    for (const kind of ["map", "presence", "document"]) assert.ok(asked.has(`client/ada ${kind} plan`), kind);
    isRevoked = true;
    assert.equal(await new Promise((resolve) => provider.on("closed", ({ code }) => resolve(code))), 4403);
    await until(() => [map, room].every(({ error }) => error?.code === "PERMISSION_DENIED"));
  });

  test("without rights", { concurrency: 1 }, async (t) => {
    const owner = await new Node("open", "store", "map", "serve").ready();
    const { port } = await gateway("open", "front", [...OPEN, "--gateway-allow", "state.*/*"]);
    const connection = connect(t, port);
    const map = new SharedMap("m", connection);
    await map.ready;
    const graphql = require("graphql-ws").createClient({ url: `ws://127.0.0.1:${port}/graphql`, webSocketImpl: ws });
    t.after(() => graphql.dispose());
    const writes = ['set(name: "m", key: "k", value: 1)', 'add(name: "m", key: "k", amount: 1) { value }', 'delete(name: "m", key: "k")'].map((call) => `{ replicaMaps_${call} }`);

    await t.test("neither a GET nor a live query writes", async () => {
      for (const query of [...writes, '{ stateReplicaMapOwner_delete(key: "m") }']) {
        assert.equal((await fetch(`http://127.0.0.1:${port}/graphql?query=${encodeURIComponent(query)}`)).status, 405, query);
        await assert.rejects(graphql.iterate({ query: `subscription { live ${query} }` }).next(), (errors) => /as a mutation/.test(JSON.stringify(errors)));
      }
      const message = encodeURIComponent('{"name":"m","key":"k","amount":1}');
      for (const query of ["", `?connect=v1&encoding=json&message=${message}`]) assert.equal((await fetch(`http://127.0.0.1:${port}/replica.Maps/Add${query}`)).status, 405);
      assert.equal(await map.set("first", 1), 1n);
    });

    await t.test("writes are mutations, and queries by POST", async () => {
      for (const kind of ["query", "mutation"]) for (const write of writes) assert.equal((await post(port, "graphql", { query: kind + write })).body.errors, undefined);
    });

    await t.test("a live query follows writes and expiry", { timeout: 20_000 }, async () => {
      const results = graphql.iterate({ query: 'subscription { live { replicaMaps_get(name: "m", key: "live") { value } } }' });
      const next = async () => (await results.next()).value.data.live.replicaMaps_get;
      assert.equal(await next(), null);
      await map.set("live", 7);
      assert.deepEqual(await next(), { value: 7 });
      await map.set("live", 7, { ttlMs: 500 });
      assert.equal(await next(), null);
      await results.return();
    });

    await t.test("values that would change are refused", async () => {
      for (const value of [NaN, [Infinity], 2n ** 70n, { a: new Uint8Array(1) }, { "$serde_json::private::RawValue": "1" }]) await assert.rejects(map.set("odd", value), { code: "INVALID_ARGUMENT" });
      assert.equal((await post(port, "replica.Maps/Set", '{"name":"m","key":"odd","value":18446744073709551616}')).status, 400);
      await map.set("odd", [1e20, 2n ** 64n - 1n]);
      assert.deepEqual(map.get("odd"), [1e20, 2n ** 64n - 1n]);
    });

    await t.test("lasting errors have statuses that clients do not retry", async () => {
      const add = (/** @type {string} */ amount, /** @type {string} */ key) => post(port, "replica.Maps/Add", { name: "m", key: "sum", amount }, { "idempotency-key": key });
      const large = await post(port, "replica.Maps/Set", { name: "m", key: "large", value: "x".repeat(300_000) });
      const responses = [large, await add(String(2n ** 63n - 1n), "a"), await add("1", "a"), await add("1", "b")];
      assert.deepEqual(responses.map(({ status }) => status), [413, 200, 422, 400]);
    });

    await t.test("a member outlasts an oversized update", async () => {
      const room = new Presence("room", connection);
      const me = room.join("me", "first");
      await me.joined;
      assert.throws(() => me.update("x".repeat(17_000)), { code: "RESOURCE_EXHAUSTED" });
      // Only the node knows the caller's name, which counts too.
      me.update("x".repeat(16_345));
      await until(() => room.error && room.members().length === 0);
      me.update("back");
      await until(() => room.members()[0]?.value === "back");
    });

    await t.test("entries expire in a copy that is cut off", async () => {
      await map.set("brief", 1, { ttlMs: 7000 });
      await owner.program.stop("SIGKILL");
      let hasExpired = false;
      map.addEventListener("change", ({ detail }) => (hasExpired = detail === null && map.get("brief") === undefined));
      await until(() => hasExpired);
      assert.ok(map.stale && map.entries().length > 0 && map.entries().every(([key]) => key !== "brief"));
    });
  });
});
