// An Express server whose requests call its own entity. Each line of standard input lets the running request go on.

import { once } from "node:events";
import type { AddressInfo } from "node:net";
import process from "node:process";

import { client, configure, contract, Entity, leave, serve } from "@qmesh/node";
import express from "express";
import { z } from "zod";

const has = (mode: string) => process.argv.includes(mode);
const Visits = contract("test.Visits", { add: { output: z.int32() } });

class Count extends Entity(z.object({ count: z.int32().default(0) })) {
  add() {
    return ++this.state.count;
  }
}

if (has("no-signals")) configure({}, { signals: false });
await serve(Visits, Count);

const app = express();
app.get("/visit", async (_request, response) => {
  console.log("running");
  await once(process.stdin, "data");
  process.stdin.destroy();
  const answer = await client(Visits, { key: "k" }).add({}, { timeout: 3000 }).catch(String);
  response.set("connection", "close").json(answer);
});
app.get("/events", (_request, response) => response.flushHeaders());
const server = app.listen(0, "127.0.0.1", () => console.log("port", (server.address() as AddressInfo).port));

process.on("SIGTERM", () => {
  if (has("no-signals")) server.once("request", () => server.close(leave));
  else server.close(has("leaves") ? leave : undefined);
  console.log("signalled");
});
