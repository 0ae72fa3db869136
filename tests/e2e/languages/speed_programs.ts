// The Node.js programs of speed.py: `node speed_programs.js ROLE [PORT]`.

import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

import { client, contract, Entity, serve } from "@qmesh/node";
import { z } from "zod";

const Order = z.object({
  id: z.int32(),
  customer: z.string(),
  items: z.array(z.object({ sku: z.string(), count: z.int32(), cents: z.int32() })),
});
type Order = z.infer<typeof Order>;

const Orders = contract("speed.Orders", { echo: { input: z.object({ order: Order }), output: Order } });
const Ledger = contract("speed.Ledger", { book: { input: z.object({ order: Order }), output: z.int32() } });

class Totals extends Entity(z.object({ orders: z.int32().default(0), cents: z.int32().default(0) })) {
  book({ order }: { order: Order }) {
    this.state.cents += order.items.reduce((sum, item) => sum + item.count * item.cents, 0);
    return ++this.state.orders;
  }
}

function newOrder(): Order {
  return { id: 4711, customer: "ada", items: [{ sku: "pear", count: 2, cents: 120 }, { sku: "fig", count: 1, cents: 80 }] };
}

/** Answers each line `CALLERS SECONDS KEYS` with a line `CALLS SECONDS P50_SECONDS`. */
async function generateLoad(call: (order: Order) => Promise<Order>): Promise<void> {
  for await (const line of createInterface({ input: process.stdin })) {
    const [callers, seconds] = line.split(" ").map(Number);
    const latencies: number[] = [];
    const start = performance.now();
    const caller = async () => {
      for (let now = performance.now(); now < start + seconds * 1000; ) {
        const before = now;
        if ((await call(newOrder())).id !== 4711) throw new Error("the order has changed");
        latencies.push((now = performance.now()) - before);
      }
    };
    await Promise.all(Array.from({ length: callers }, caller));
    const elapsed = performance.now() - start;
    console.log(`${latencies.length} ${elapsed / 1000} ${Float64Array.from(latencies).sort()[latencies.length >> 1] / 1000}`);
  }
}

async function loadGrpc() {
  const [grpc, { loadSync }] = await Promise.all([import("@grpc/grpc-js"), import("@grpc/proto-loader")]);
  const { speed }: any = grpc.loadPackageDefinition(loadSync(fileURLToPath(new URL("orders.proto", import.meta.url))));
  return { grpc, Stub: speed.Orders };
}

const roles: Record<string, (port: string) => Promise<void>> = {
  async server() {
    await serve(Orders, { echo: ({ order }) => order });
    console.log("serving");
  },
  async ledger() {
    await serve(Ledger, Totals);
    console.log("serving");
  },
  caller() {
    const orders = client(Orders);
    return generateLoad((order) => orders.echo({ order }));
  },
  async grpc_server() {
    const { grpc, Stub } = await loadGrpc();
    const server = new grpc.Server();
    server.addService(Stub.service, { echo: (call: { request: Order }, answer: (error: null, order: Order) => void) => answer(null, call.request) });
    server.bindAsync("127.0.0.1:0", grpc.ServerCredentials.createInsecure(), (error, port) => {
      if (error) throw error;
      console.log(`serving ${port}`);
    });
  },
  async grpc_caller(port) {
    const { grpc, Stub } = await loadGrpc();
    const stub = new Stub(`127.0.0.1:${port}`, grpc.credentials.createInsecure());
    await generateLoad((order) => new Promise((resolve, reject) => stub.echo(order, (error: Error | null, echoed: Order) => (error ? reject(error) : resolve(echoed)))));
    stub.close();
  },
};

await roles[process.argv[2]](process.argv[3]);
