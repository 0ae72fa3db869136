// A generated client of `shop.Cart` on each transport of connect-node. test_grpc_clients.py runs it:
// connect_client.cjs GENERATED URL

const assert = require("node:assert/strict");
const process = require("node:process");
const { Code, createClient } = require("@connectrpc/connect");
const node = require("@connectrpc/connect-node");

const [generated, baseUrl] = process.argv.slice(2);
const { Cart } = require(generated);

const LARGEST = 2n ** 64n - 1n;
const TRANSPORTS = [
  { name: "Connect", create: node.createConnectTransport, httpVersion: "2" },
  { name: "Connect", create: node.createConnectTransport, httpVersion: "1.1" },
  { name: "gRPC", create: node.createGrpcTransport, httpVersion: "2" },
  { name: "gRPC-Web", create: node.createGrpcWebTransport, httpVersion: "2" },
  { name: "gRPC-Web", create: node.createGrpcWebTransport, httpVersion: "1.1" },
];

/**
 * @template T
 * @param {AsyncIterable<T>} stream
 */
async function collect(stream) {
  const items = [];
  for await (const item of stream) items.push(item);
  return items;
}

/** @param {object[]} items */
async function* streamOf(...items) {
  yield* items;
}

/**
 * Leaves the cart empty, as it finds it.
 * @param {any} cart A client, whose types are generated only when the test runs.
 * @param {boolean} isDuplex
 */
async function callAllShapes(cart, isDuplex) {
  const [name, picture] = ["pear ".repeat(1000), new Uint8Array([0, 255])];
  const delivery = { kind: { case: "post", value: { address: "Main Street" } } };
  const pear = { id: LARGEST, name, cents: -120n, labels: { colour: "grün" }, picture, delivery };
  assert.equal((await cart.addItem({ item: pear })).value, 1);
  assert.equal((await cart.addMany(streamOf({ id: 1n, name: "nut" }, { id: 2n, name: "fig" }))).value, 2);
  assert.equal((await cart.total({})).value, -120n);

  const items = await collect(cart.list({}));
  assert.deepEqual(items.map((item) => item.id), [1n, 2n, LARGEST]);
  assert.deepEqual([items[2].name, items[2].labels, [...items[2].picture]], [name, pear.labels, [0, 255]]);
  assert.equal(items[2].delivery.kind.value.address, "Main Street");
  for (const { id } of items) await cart.removeItem({ id });

  if (isDuplex) {
    const requests = [{ case: "arguments", value: { percent: 10 } }, { case: "item", value: 100n }];
    const prices = await collect(cart.discount(streamOf(...requests.map((part) => ({ part })))));
    assert.deepEqual(prices.map((price) => price.value), [90n]);
  }
}

/** @param {any} cart */
async function failInEachWay(cart) {
  await assert.rejects(cart.addItem({ item: {} }), { code: Code.Aborted, rawMessage: "an item needs a name" });
  await assert.rejects(cart.removeItem({ id: 9n }), (/** @type {any} */ error) => {
    assert.deepEqual([error.code, error.details[0].type], [Code.NotFound, "google.rpc.ErrorInfo"]);
    return true;
  });
  const slowly = { to: 1000, everyMs: 50 };
  await assert.rejects(collect(cart.count(slowly, { timeoutMs: 200 })), { code: Code.DeadlineExceeded });
}

async function main() {
  for (const { name, create, httpVersion } of TRANSPORTS) {
    for (const useBinaryFormat of [true, false]) {
      const sendCompression = useBinaryFormat ? node.compressionGzip : undefined;
      const options = { baseUrl, httpVersion, useBinaryFormat, sendCompression, useHttpGet: true };
      const cart = createClient(Cart, create({ ...options, defaultTimeoutMs: 30_000, idleConnectionTimeoutMs: 100 }));
      await callAllShapes(cart, httpVersion === "2");
      await failInEachWay(cart);
      console.log(`ok connect-node: ${name}, HTTP/${httpVersion}, ${useBinaryFormat ? "Protobuf with gzip" : "JSON"}`);
    }
  }
}

main();
