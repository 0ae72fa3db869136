// `shop.Shipping`, an ordinary grpc-js server. Usage: shipping.cjs PORT, with its token for the gateway in BACKEND_TOKEN.

const process = require("node:process");
const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");

const STOCK = "http://127.0.0.1:8080/shop.Stock/Level";

/** @typedef {{ name: string }} Item */
/** @typedef {{ cents: number, customer: string, stock: unknown }} Offer */

/**
 * @param {grpc.ServerUnaryCall<Item, Offer>} call
 * @returns {Promise<Offer>}
 */
async function quote(call) {
  const metadata = call.metadata.getMap();
  const remaining = Math.max(1, Number(call.getDeadline()) - Date.now());
  const headers = new Headers({
    "qmesh-timeout-ms": String(remaining),
    authorization: `Bearer ${process.env.BACKEND_TOKEN}`,
    "content-type": "application/json",
  });
  for (const key of ["traceparent", "tracestate"]) {
    if (key in metadata) headers.set(key, String(metadata[key]));
  }
  const body = JSON.stringify({ name: call.request.name });
  const response = await fetch(STOCK, { method: "POST", headers, body, signal: AbortSignal.timeout(remaining) });
  if (!response.ok) throw new Error(await response.text());
  return { cents: 490, customer: String(metadata["qmesh-on-behalf-of"] ?? ""), stock: await response.json() };
}

/** @type {grpc.handleUnaryCall<Item, Offer>} */
const Quote = (call, respond) => void quote(call).then((offer) => respond(null, offer), respond);

const service = /** @type {grpc.ServiceDefinition} */ (loadSync("shop.proto", { defaults: true })["shop.Shipping"]);
const server = new grpc.Server();
server.addService(service, { Quote });
server.bindAsync(`127.0.0.1:${process.argv[2]}`, grpc.ServerCredentials.createInsecure(), (error) => {
  if (error) throw error;
});
process.on("SIGTERM", () => server.tryShutdown(() => process.exit()));
