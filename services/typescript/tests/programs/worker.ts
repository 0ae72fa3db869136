// A worker for the tests to signal and kill. Its arguments select what it does.

import { Buffer } from "node:buffer";
import { once } from "node:events";
import { readSync, writeSync } from "node:fs";

import { afterCommit, client, configure, consume, context, Entity, serve } from "@qmesh/node";
import { z } from "zod";

import { Counter, Probe } from "./contracts.js";

// Importing node:process would make standard input non-blocking.
const { process } = globalThis;
const has = (mode: string) => process.argv.includes(mode);
const say = (line: string) => writeSync(1, `${line}\n`);

class Count extends Entity(z.object({ count: z.int32().default(0) })) {
  add() {
    return ++this.state.count;
  }

  async addAndHang() {
    this.state.count += 100;
    afterCommit(client(Counter, { key: `${context().key}-outbox` }).add);
    context().signal.addEventListener("abort", () => say("aborted"));
    say("hanging");
    await new Promise(() => {});
  }

  get() {
    return this.state.count;
  }
}

configure({ workersTcp: has("tcp") });
if (has("own-handler")) {
  process.once("SIGTERM", async () => {
    say("own handler");
    await once(process.stdin, "data");
    process.stdin.destroy();
    process.exitCode = 7;
  });
}

await serve(Counter, Count);
await serve(Probe, {
  pid: () => process.pid,
  async wait() {
    say("waiting");
    await once(process.stdin, "data");
    process.stdin.destroy();
    return "finished";
  },
});
if (has("consumer")) {
  const block = ({ attempts }: { attempts: number }) => {
    say(`blocked ${attempts}`);
    readSync(0, Buffer.alloc(1));
  };
  await consume("jobs", block, { lease: 1000 });
}
say("ready");
