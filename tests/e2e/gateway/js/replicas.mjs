// Nodes and clients for the tests and the benchmark of replicated data.

import { execFile } from "node:child_process";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

import { Connection } from "../../../../services/js/src/index.js";
import { built, freePort, Program, require, scratch, until } from "./programs.mjs";

/** @import { TestContext } from "node:test" */

/** @type {typeof import("yjs")} */
export const Y = require("yjs");
/** @type {typeof import("y-websocket")} */
const { WebsocketProvider } = require("y-websocket");
export const ws = require("ws");

export const OPEN = ["--gateway-allow", "replica.*/*", "--without-proof", "anonymous"];

/** A `qmesh` command that runs a node, and can be restarted. */
export class Node {
  /** @param {string} mesh The data directory. @param {string} name @param {string[]} command */
  constructor(mesh, name, ...command) {
    this.command = [...command, "--name", name, "--data-dir", mesh];
    this.program = new Program(built("qmesh"), ...this.command);
  }

  async ready() {
    await this.program.says(/is running/);
    return this;
  }

  async restart() {
    await this.program.stop("SIGKILL");
    this.program = new Program(built("qmesh"), ...this.command);
    return this.ready();
  }
}

/** Starts a gateway node, and waits until it offers maps. @param {string} mesh @param {string} name @param {string[]} flags */
export async function gateway(mesh, name, flags = OPEN) {
  const port = await freePort();
  const node = await new Node(mesh, name, "gateway", String(port), ...flags).ready();
  await until(async () => {
    const services = JSON.parse(await qmesh(mesh, "services", "--node", name, "-o", "json"));
    return services.some((/** @type {any} */ it) => it.name === "replica.Presence" && it.nodes.includes(name));
  });
  return Object.assign(node, { port });
}

/** Runs a command, and returns its output. @param {string} mesh @param {string[]} command */
export async function qmesh(mesh, ...command) {
  return (await promisify(execFile)(built("qmesh"), [...command, "--data-dir", mesh], { cwd: scratch })).stdout;
}

/** @param {TestContext} t @param {number} port @param {string} [token] */
export function connect(t, port, token) {
  const connection = new Connection({ address: `http://127.0.0.1:${port}`, ...(token ? { token } : {}) });
  t.after(() => connection.close());
  return connection;
}

/** An unchanged y-websocket client. @param {TestContext} t @param {number} port @param {string} name @param {string} [token] */
export function editor(t, port, name, token) {
  const options = { disableBc: true, WebSocketPolyfill: /** @type {any} */ (ws), protocols: token ? ["yjs", `bearer.${token}`] : [] };
  const provider = new WebsocketProvider(`ws://127.0.0.1:${port}/qmesh/yjs`, name, new Y.Doc(), options);
  t.after(() => (provider.destroy(), provider.doc.destroy()));
  return provider;
}

/** Starts NATS with JetStream, and connects to it. @param {TestContext} t @param {string} program @param {string[]} flags */
export async function nats(t, program, ...flags) {
  const port = await freePort();
  await new Program(program, "-a", "127.0.0.1", "-p", String(port), "-js", "-sd", `nats-${port}`, ...flags).says(/Server is ready/);
  /** @type {typeof import("@nats-io/transport-node")} */
  const transport = require("@nats-io/transport-node");
  /** @type {typeof import("@nats-io/kv")} */
  const { Kvm } = require("@nats-io/kv");
  const open = async () => {
    const connection = await transport.connect({ servers: `127.0.0.1:${port}` });
    t.after(() => connection.close());
    return new Kvm(connection);
  };
  return { open, port };
}

/** Returns a seeded source of integers below a bound. @param {number} seed */
export function random(seed) {
  return (/** @type {number} */ bound) => {
    seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0;
    return Math.floor((seed / 2 ** 32) * bound);
  };
}

export const sleep = setTimeout;
