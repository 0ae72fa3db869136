// The shop behind Express, in two processes that share one node. SIGHUP replaces them one by one.

import cluster from "node:cluster";
import { once } from "node:events";
import process from "node:process";

import { client, serve } from "@qmesh/node";
import { middleware } from "@qmesh/node/express";
import express from "express";

import { Cart, Prices, Stock } from "./contracts.js";
import { Basket, Shelf } from "./entities.js";
import { PriceList } from "./prices.js";

if (cluster.isPrimary) {
  const start = () => once(cluster.fork(), "listening");
  const [[address]] = await Promise.all([start(), start()]);
  process.on("SIGHUP", async () => {
    for (const worker of Object.values(cluster.workers ?? {})) {
      await start();
      if (worker) await once(worker.disconnect(), "exit");
    }
    console.log("replaced");
  });
  process.once("SIGTERM", () => cluster.disconnect());
  console.log(`listening on ${address.port}`);
} else {
  await serve(Prices, PriceList);
  await serve(Stock, Shelf);
  await serve(Cart, Basket);

  const app = express();
  app.use(middleware());
  app.post("/carts/:customer/:sku", async (request, response) => {
    const { customer, sku } = request.params;
    response.json(await client(Cart, { key: customer }).add({ sku }));
  });
  const server = app.listen(Number(process.env.PORT ?? 3000), "127.0.0.1");
  // When a server closes, Node.js 26 resets the connections whose first request it has not read yet.
  const closeIdle = server.closeIdleConnections.bind(server);
  server.closeIdleConnections = () => void setTimeout(closeIdle, 1000).unref();
}
