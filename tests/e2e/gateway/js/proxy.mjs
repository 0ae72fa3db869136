// A TCP proxy on loopback whose connections a test can cut.

import { once } from "node:events";
import { connect, createServer } from "node:net";

/** @import { AddressInfo, Socket } from "node:net" */

export class Proxy {
  port = 0;
  /** The number of connections forwarded. */
  connections = 0;
  /** Whether new connections are refused. */
  isDown = false;
  /** The direction in which bytes are dropped: to the client, or to the server. @type {"down" | "up" | undefined} */
  loses;
  /** The number of bytes after which the next connection is dropped. */
  budget = () => Infinity;
  /** @type {Set<Socket>} */
  #sockets = new Set();
  #server = createServer({ noDelay: true }, (client) => this.#pass(client));

  /** @param {number} target The port of the server. */
  constructor(target) {
    this.target = target;
  }

  /** @param {number} target */
  static async to(target) {
    const proxy = new Proxy(target);
    await once(proxy.#server.listen(0, "127.0.0.1"), "listening");
    proxy.port = /** @type {AddressInfo} */ (proxy.#server.address()).port;
    return proxy;
  }

  /** Drops all connections without a WebSocket close frame. */
  cut() {
    this.loses = undefined;
    for (const socket of this.#sockets) socket.destroy();
  }

  close() {
    this.cut();
    this.#server.close();
  }

  /** @param {Socket} client */
  #pass(client) {
    if (this.isDown) return void client.destroy();
    this.connections++;
    const server = connect({ port: this.target, host: "127.0.0.1", noDelay: true });
    let left = this.budget();
    for (const [from, to, direction] of /** @type {const} */ ([[client, server, "up"], [server, client, "down"]])) {
      this.#sockets.add(from);
      // Resets are an expected way for connections to end here.
      from.on("error", () => {});
      from.on("close", () => {
        this.#sockets.delete(from);
        to.destroySoon();
      });
      from.on("data", (/** @type {Buffer} */ bytes) => {
        if (this.loses === direction || left <= 0) return;
        to.write(bytes.subarray(0, left));
        if ((left -= bytes.length) <= 0) from.destroy();
      });
    }
  }
}
