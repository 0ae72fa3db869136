// An Express server that knows nothing of qmesh: app.cjs PORT [h2c]
// It has no handler for SIGTERM, so it loses its open requests unless it was drained.
const { Buffer } = require("node:buffer");
const { createHash } = require("node:crypto");
const { appendFileSync } = require("node:fs");
const http = require("node:http");
const http2 = require("node:http2");
const process = require("node:process");
const { setTimeout: sleep } = require("node:timers/promises");
const express = require("express");
const { WebSocketServer } = require("ws");

const [port, protocol] = process.argv.slice(2);
const state = { fault: "", every: 1, requests: 0, faults: 0, uploads: {} };
let listener;

const query = (request) => Object.fromEntries(new URL(request.url, "http://localhost").searchParams);
const json = (response, value) => response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(value));

// Express does not support HTTP/2, so these routes use only Node's own methods.
const routes = express.Router();

routes.get("/", (_, response) => response.writeHead(200, { "content-type": "text/html" }).end("<!doctype html><h1>Orders</h1>"));
routes.get("/state", (_, response) => json(response, state));

routes.all("/echo{/*rest}", (request, response) => {
  const [hash, { id }] = [createHash("sha256"), query(request)];
  const note = (what) => id && (state.uploads[id] = what);
  request.on("data", (data) => hash.update(data) && note("open"));
  request.on("close", () => note(request.complete ? "complete" : "cut"));
  request.on("end", () => {
    const { method, url, trailers } = request;
    json(response, { method, url, headers: request.headersDistinct ?? request.headers, trailers, sha256: hash.digest("hex") });
  });
});

routes.get("/repeated", (_, response) => {
  response.setHeader("set-cookie", ["b=2; Expires=Fri, 01 Jan 2100 00:00:00 GMT", "a=1; HttpOnly"]);
  response.setHeader("x-tag", ["z", "a", "z"]);
  response.end("repeated");
});

routes.get("/hints", (_, response) => {
  response.writeEarlyHints({ link: "</style.css>; rel=preload; as=style" });
  response.end("hinted");
});

routes.get("/trailers", (request, response) => {
  response.write(Buffer.alloc(Number(query(request).bytes), "x"));
  response.addTrailers({ "x-sum": "7" });
  response.end();
});

// The second event follows only when the client has confirmed the first, so a proxy that buffers never delivers it.
routes.get("/events", (_, response) => {
  listener = response.writeHead(200, { "content-type": "text/event-stream" });
  listener.write("data: first\n\n");
});
routes.post("/events", (_, response) => {
  listener.end("data: second\n\n");
  response.end();
});

routes.get("/feed", (_, response) => response.writeHead(200, { "content-type": "text/event-stream" }).write("data: first\n\n"));
routes.all("/ticks", (request, response) => {
  let left = Number(query(request).count ?? Infinity);
  response.writeHead(200, { "content-type": "text/event-stream" }).write("data: tick\n\n");
  const ticking = setInterval(() => (--left > 0 ? response.write("data: tick\n\n") : response.end()), 200);
  response.on("close", () => clearInterval(ticking));
});
routes.get("/form", (_, response) => {
  response.writeHead(200, { "content-type": "text/html", "referrer-policy": "no-referrer" });
  response.end('<form method="post" action="/echo"><button>Order</button></form>');
});

routes.get("/cut", (request, response) => {
  const { bytes, length } = query(request);
  response.writeHead(200, length ? { "content-length": length } : {});
  response.write(Buffer.alloc(Number(bytes), "x"), () => setTimeout(() => response.destroy(), 50));
});
routes.all("/drop", (_, response) => response.destroy());
routes.get("/broken", (_, response) => response.writeHead(500).end());
routes.get("/slow", (request, response) => setTimeout(() => response.end(), query(request).seconds * 1000));
routes.post("/full", (request, response) => response.writeHead(413, { connection: "close" }).end("too large", () => request.socket.destroy()));
routes.all("/hang", () => {});
routes.get("/forged", (_, response) => response.writeHead(503, { "qmesh-outcome": "not_sent" }).end("the server's own"));

routes.get("/chain", async (request, response) => {
  const headers = Object.entries(request.headers).filter(([name]) => ["traceparent", "tracestate"].includes(name));
  const next = await fetch(`http://127.0.0.1:${Number(query(request).port)}/echo`, { headers });
  json(response, await next.json());
});

routes.post("/fault", (request, response) => json(response, Object.assign(state, { every: 1, faults: 0 }, query(request))));

// Records each POST before any fault, so that a second run shows.
routes.use("/work", (request, response, next) => {
  if (request.method === "POST") appendFileSync("posts", `${query(request).post}\n`);
  response.setHeader("x-process", process.pid);
  if (++state.requests % state.every || !state.fault || (state.fault === "die" && request.method !== "POST")) return next();
  state.faults++;
  if (state.fault === "500") response.writeHead(500).end();
  if (state.fault === "die") process.kill(process.pid, "SIGKILL");
});
routes.all("/work", (request, response) => {
  let received = 0;
  request.on("data", (data) => (received += data.length));
  request.on("end", async () => {
    for (let piece = 0; piece < query(request).pieces; piece++) {
      response.write(Buffer.alloc(1 << 16, "x"));
      await sleep(20);
    }
    response.end(String(received));
  });
});

if (protocol === "h2c") {
  http2.createServer((request, response) => routes(request, response, () => response.writeHead(404).end())).listen(port, "127.0.0.1");
} else {
  const app = express().use(routes).use(express.static("files"));
  // The limit is above the mesh's, so that a 431 comes from the mesh.
  const server = http.createServer({ maxHeaderSize: 4 << 20 }, app).listen(port, "127.0.0.1");
  server.on("checkContinue", (request, response) => {
    if (request.url === "/refuse") return response.writeHead(413).end("too large");
    response.writeContinue();
    app(request, response);
  });
  new WebSocketServer({ server, perMessageDeflate: true }).on("connection", (socket) => {
    socket.on("message", (data, binary) => (String(data) === "bye" ? socket.close(4001, "done") : socket.send(data, { binary })));
  });
}
