// Checks a gateway in front of shop.Cart with graphql, graphql-http and graphql-ws. test_graphql_clients.py runs it.
// The argument is the address, and the input is the SDL of the contract.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const process = require("node:process");
const graphql = require("graphql");
const { auditServer } = require("graphql-http");
const { CloseCode, createClient } = require("graphql-ws");
const { WebSocket } = require("ws");

const url = `http://${process.argv[2]}/graphql`;
const socketUrl = url.replace("http", "ws");
const sdl = graphql.buildSchema(readFileSync(0, "utf8"));

const ADD = "mutation($item: ShopCart_ItemInput!) { shopCart_addItem(item: $item) }";
const LAMP = {
  id: "18446744073709551615",
  name: "lamp ☀",
  cents: "-9007199254740993",
  size: "LARGE",
  delivery: { post: { address: "1 Main Street" } },
  labels: [{ key: "colour", value: "red" }],
  picture: "AP8=",
};

/**
 * @param {string} query
 * @param {Record<string, unknown>} [variables]
 * @returns {Promise<any>}
 */
async function ask(query, variables) {
  const headers = { "content-type": "application/json", accept: "application/graphql-response+json" };
  return (await fetch(url, { method: "POST", headers, body: JSON.stringify({ query, variables }) })).json();
}

async function audit() {
  const results = await auditServer({ url });
  assert.deepEqual(results.flatMap((result) => (result.status === "ok" ? [] : [`${result.name}: ${result.reason}`])), []);
  const counts = ["MUST", "SHOULD", "MAY"].map((word) => `${results.filter(({ name }) => name.startsWith(word)).length} ${word}`);
  return `all ${results.length} checks pass: ${counts.join(", ")}`;
}

async function introspection() {
  const printed = (/** @type {graphql.GraphQLSchema} */ schema) => graphql.printSchema(graphql.lexicographicSortSchema(schema));
  assert.deepEqual(graphql.validateSchema(sdl), []);
  const everything = { specifiedByUrl: true, directiveIsRepeatable: true, schemaDescription: true, inputValueDeprecation: true };
  for (const options of [{}, everything]) {
    const { data, errors } = await ask(graphql.getIntrospectionQuery({ ...options, oneOf: true }));
    assert.equal(errors, undefined);
    const schema = graphql.buildClientSchema(data);
    assert.deepEqual(graphql.validateSchema(schema), []);
    // async-graphql gives each schema the same description.
    assert.equal(printed(Object.assign(schema, { description: undefined })), printed(sdl));
  }
  return "the introspection and the SDL are one valid schema";
}

/** The gateway rejects what graphql rejects, and otherwise gives the same response, with keys in the same order. */
async function sameAsReference() {
  assert.deepEqual(await ask(ADD, { item: LAMP }), { data: { shopCart_addItem: 1 } });
  const rootValue = {
    services: ["shop.Cart"],
    shopCart_total: LAMP.cents,
    shopCart_items: [LAMP],
    shopCart_item: (/** @type {{ id: string }} */ { id }) => (id === LAMP.id ? LAMP : null),
  };
  const variableValues = { id: LAMP.id, yes: true, no: false, nothing: null, text: "text" };
  const documents = [
    "{ shopCart_items { id name cents size delivery { pickup post { address } locker } labels { key value } picture } }",
    "{ z: shopCart_total services __typename a: shopCart_total }",
    "{ shopCart_items { name } ...F } fragment F on Query { shopCart_items { id name __typename } }",
    "{ shopCart_items { delivery { post { __typename } } ... on ShopCart_Item { size delivery { post { a: address } } } } }",
    'query($id: UInt64!) { a: shopCart_item(id: $id) { name } b: shopCart_item(id: "1") { name } }',
    `query($other: UInt64 = "${LAMP.id}") { shopCart_item(id: $other) { name } }`,
    "query($yes: Boolean!) { shopCart_total @skip(if: $yes) services shopCart_total }",
    "query($yes: Boolean!, $no: Boolean!) { shopCart_items { id @include(if: $yes) @skip(if: $yes) name @skip(if: $no) } }",
    "query($other: Boolean = true) { ...F @include(if: $other) } fragment F on Query { services }",
    "{ services @include(if: false) }",
    'query($text: String!) { a: __type(name: $text) { name } services b: __type(name: "ShopCart_Size") { enumValues { name } } }',
    "{ nothing }",
    "{ shopCart_items }",
    "{ shopCart_total { id } }",
    "{ __typename { id } }",
    "{ shopCart_item { id } }",
    "{ shopCart_item(id: null) { id } }",
    "{ shopCart_item(id: 1, id: 1) { id } }",
    "{ shopCart_item(id: 1, more: 1) { id } }",
    "{ shopCart_item(id: $id) { id } }",
    "{ shopCart_item(id: 1) { id } ... on Query { shopCart_item(id: 2) { id } } }",
    "{ shopCart_items { a: id } shopCart_items { a: name } }",
    "{ ... on ShopCart_Item { id } }",
    "{ ...F }",
    "{ services @unknown }",
    "{ services @skip }",
    "{ services @skip(if: 1) }",
    "{ services @skip(if: false) @skip(if: false) }",
    "query($id: UInt64!) { services }",
    "query($id: UInt64) { shopCart_item(id: $id) { id } }",
    "query($id: [UInt64!]!) { shopCart_item(id: $id) { id } }",
    "query($id: ShopCart_Item) { shopCart_item(id: $id) { id } }",
    "query($text: String!) { services @skip(if: $text) }",
    "query($text: Boolean!) { services @skip(if: $text) }",
    "query($other: Boolean!) { services @skip(if: $other) }",
    "query($nothing: Boolean! = true) { services @skip(if: $nothing) }",
    "mutation { shopCart_addItem(item: 1) }",
    'mutation { shopCart_addItem(item: { id: 1, name: "a" }) }',
    'mutation { shopCart_addItem(item: { id: 1, name: "a", cents: 1, size: "SMALL" }) }',
    'mutation { shopCart_addItem(item: { id: 1, name: "a", cents: 1, delivery: { pickup: true, locker: 1 } }) }',
  ];
  let refused = 0;
  for (const source of documents) {
    const [found, expected] = [await ask(source, variableValues), await graphql.graphql({ schema: sdl, source, rootValue, variableValues })];
    assert.equal(JSON.stringify(found.data), JSON.stringify(expected.data), `${source} gave ${JSON.stringify(found)}`);
    assert.equal("errors" in found, "errors" in expected, source);
    refused += Number("errors" in expected);
  }
  return `${documents.length} documents end as with graphql, which refuses ${refused} of them`;
}

async function subscriptions() {
  const client = createClient({ url: socketUrl, webSocketImpl: WebSocket, retryAttempts: 0 });
  const all = async (/** @type {string} */ query) => {
    const data = [];
    for await (const response of client.iterate({ query })) data.push(response.data);
    return data;
  };
  const live = client.iterate({ query: "subscription { live { shopCart_items { name } } }" });
  const changesTo = async (/** @type {string[]} */ ...names) =>
    assert.deepEqual((await live.next()).value, { data: { live: { shopCart_items: names.map((name) => ({ name })) } } });
  await changesTo(LAMP.name);
  await ask(ADD, { item: { ...LAMP, cents: 5 } });
  assert.deepEqual(await all('mutation { n: shopCart_addMany(items: [{ id: 1, name: "pen", cents: 2 }]) }'), [{ n: 1 }]);
  // The new price did not change this result.
  await changesTo("pen", LAMP.name);
  await ask("mutation { shopCart_clear }");
  await changesTo();

  assert.deepEqual(await all("subscription { n: shopCart_count(to: 3, everyMs: 1) }"), [{ n: 1 }, { n: 2 }, { n: 3 }]);
  assert.deepEqual(await all("subscription { n: shopCart_discount(percent: 50, items: [200, 400]) }"), [{ n: "100" }, { n: "200" }]);
  await assert.rejects(all("subscription { nothing }"), (/** @type {any} */ errors) => errors[0].extensions.outcome === "not_sent");
  await client.dispose();
  return "a live query, streams and mutations share one socket";
}

async function closeCodes() {
  const init = { type: "connection_init" };
  const subscribe = { type: "subscribe", id: "a", payload: { query: "subscription { live { shopCart_total } }" } };
  const closed = async (/** @type {unknown[]} */ messages, protocols = ["graphql-transport-ws"]) => {
    const socket = new WebSocket(socketUrl, protocols);
    socket.on("open", () => messages.forEach((message) => socket.send(message instanceof Uint8Array ? message : JSON.stringify(message))));
    return (await once(socket, "close"))[0];
  };
  const withWrongToken = new Promise((resolve) => {
    const client = createClient({ url: socketUrl, webSocketImpl: WebSocket, retryAttempts: 0, connectionParams: { token: "wrong" } });
    client.subscribe({ query: "{ services }" }, { next: resolve, complete: () => resolve(0), error: (/** @type {any} */ close) => resolve(close.code) });
  });
  /** @type {[Promise<unknown>, number][]} */
  const cases = [
    [closed([{ type: "unknown" }]), CloseCode.BadRequest],
    [closed([new Uint8Array(1)]), CloseCode.BadRequest],
    [closed([subscribe]), CloseCode.Unauthorized],
    [withWrongToken, CloseCode.Forbidden],
    [closed([], []), CloseCode.SubprotocolNotAcceptable],
    [closed([]), CloseCode.ConnectionInitialisationTimeout],
    [closed([init, subscribe, subscribe]), CloseCode.SubscriberAlreadyExists],
    [closed([init, init]), CloseCode.TooManyInitialisationRequests],
    [closed([init, "x".repeat(4 << 20)]), 1009],
  ];
  const codes = cases.map(([, code]) => code);
  assert.deepEqual(await Promise.all(cases.map(([found]) => found)), codes);
  return `sockets are closed with ${[...new Set(codes)].join(", ")}`;
}

async function main() {
  for (const check of [audit, introspection, sameAsReference, subscriptions, closeCodes]) {
    console.log(`${check.name}: ${await check()}`);
  }
}

void main();
