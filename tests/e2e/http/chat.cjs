// A socket.io server with its own CORS rules, which knows nothing of qmesh. It listens on PORT.
const http = require("node:http");
const process = require("node:process");
const express = require("express");
const { Server } = require("socket.io");

const PARTNER = /^https:\/\/(partner|listed)\.test:\d+$/;
const app = express();

app.use("/api", (request, response, next) => {
  if (PARTNER.test(request.headers.origin ?? "")) {
    response.set("access-control-allow-origin", request.headers.origin);
    response.set("access-control-allow-credentials", "true");
    response.set("access-control-allow-headers", "content-type");
  }
  return request.method === "OPTIONS" ? response.sendStatus(204) : next();
});
app.post("/api", (_, response) => response.json("posted"));
app.post("/without-cors", (_, response) => response.json("posted"));
app.post("/saml", (_, response) => response.send("<h1>Welcome</h1>"));
app.get("/other-site", (request, response) => {
  const own = `https://chat.test:${Number(request.host.split(":")[1])}`;
  response.send(`<script src="${own}/socket.io/socket.io.js"></script><form method="post" action="${own}/saml"><button>Go</button></form>`);
});
app.get("/", (_, response) => response.send('<!doctype html><script src="/socket.io/socket.io.js"></script>'));

const server = http.createServer(app).listen(process.env.PORT, "127.0.0.1");
new Server(server).on("connection", (socket) => socket.on("who", (answer) => answer(process.pid)));
