// The workflow scenarios of test_workflows.py in TypeScript. scenarios.py and src/scenarios.rs have the same ones.

import assert from "node:assert/strict";
import { appendFileSync, existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";

import { type Attempt, client, context, contract, Entity, type Flow, OperationError, PermanentError, serve, workflow } from "@qmesh/node";
import { z } from "zod";

const { SCENARIOS_FOLDER: FOLDER = "", SCENARIOS_PREFIX: PREFIX, KILL_EVERY, KILL_NODE } = process.env;
const DAY = 86_400_000;

const types = { input: z.string(), output: z.string(), signals: { approval: z.string() } };
const Scenario = workflow(`${PREFIX}.Scenario`, types);
type Run = Flow<typeof types>;

const Ledger = contract(`${PREFIX}.Ledger`, {
  add: { input: z.object({ line: z.string() }), output: z.int32() },
  lines: { output: z.array(z.string()), reads: true },
});

class Lines extends Entity(z.object({ entries: z.array(z.string()).default([]) })) {
  add({ line }: { line: string }) {
    this.state.entries.push(line);
    reach(context().key ?? "", `turn ${line}`);
    return this.state.entries.length;
  }

  lines() {
    return this.state.entries;
  }
}

/** Kills this process or its node, if no process has come to this point before, and it is the turn of this point. */
function reach(run: string, point: string): void {
  const marker = join(FOLDER, "points", `${run} ${point}`.replaceAll("/", "_"));
  if (existsSync(marker)) return;
  writeFileSync(marker, "");
  if (readdirSync(join(FOLDER, "points")).length % Number(KILL_EVERY) === 0) {
    process.kill(KILL_NODE ? JSON.parse(readFileSync(KILL_NODE, "utf8")).pid : process.pid, "SIGKILL");
  }
}

function event<T>(flow: Run, point: string, operation: Promise<T>): Promise<T> {
  return operation.finally(() => reach(flow.id, point));
}

function effect(run: string, what: string, attempt: Attempt): string {
  appendFileSync(join(FOLDER, "effects"), `${run}\t${what}\t${attempt.id}\n`);
  reach(run, `effect ${what}`);
  if (what === "decline" && !existsSync(join(FOLDER, `${run.replaceAll("/", "_")} repaired`))) throw new PermanentError("declined");
  if (what === "flaky" && attempt.number < 3) throw new Error("not yet");
  return what;
}

function step(flow: Run, what: string): Promise<string> {
  return event(flow, what, flow.step("effect", (attempt) => effect(flow.id, what, attempt), { arguments: what, backoff: { first: 10, longest: 10 } }));
}

async function book(flow: Run, line: string, undoneBy?: string): Promise<number> {
  const ledger = client(Ledger, { key: flow.id.split("/")[0] });
  const count = await event(flow, line, flow.call("book", ledger.add, { line }));
  if (undoneBy) flow.undo("unbook", ledger.add, { line: undoneBy });
  return count;
}

const scenarios: Record<string, (flow: Run) => Promise<string>> = {
  async sequence(flow) {
    const first = await step(flow, "a");
    const count = await book(flow, "booked");
    const began = await event(flow, "began", flow.now("began"));
    await event(flow, "pause", flow.sleep("pause", 50));
    const ended = await event(flow, "ended", flow.now("ended"));
    assert(ended.getTime() - began.getTime() >= 50);
    return `${first} ${count} ${await step(flow, "b")}`;
  },

  async shared(flow) {
    const seats: string[] = [];
    async function take(name: string, duration: number) {
      await event(flow, name, flow.sleep(name, duration));
      return step(flow, `${name} ${seats.push(name)}`);
    }
    const taken = await Promise.all([take("slow", 500), take("fast", 10)]);
    await step(flow, "confirm");
    return taken.join(", ");
  },

  async race(flow) {
    const approval = event(flow, "approval", flow.signal("approval"));
    const deadline = flow.sleep("deadline", DAY);
    await Promise.race([approval, deadline]);
    deadline.cancel();
    return step(flow, await approval);
  },

  async timeout(flow) {
    try {
      return await event(flow, "approval", flow.signal("approval", { within: 50 }));
    } catch (error) {
      if (error instanceof OperationError && error.reason === "timeout") return step(flow, "late");
      throw error;
    }
  },

  async saga(flow) {
    await book(flow, "reserve", "release");
    flow.undoStep("refund", (attempt) => effect(flow.id, "refund", attempt));
    return step(flow, "decline");
  },

  async children(flow) {
    const outputs = await Promise.all(["left", "right"].map((name) => event(flow, name, flow.child(name, Scenario, "leaf"))));
    return outputs.join(" ");
  },

  async leaf(flow) {
    await book(flow, "leaf");
    return step(flow, "leaf done");
  },

  async cancelled(flow) {
    await book(flow, "reserve", "release");
    return event(flow, "approval", flow.signal("approval"));
  },

  retries: (flow) => step(flow, "flaky"),

  async versions(flow) {
    await step(flow, flow.patched("change") ? `new ${flow.version}` : "old");
    return flow.restart("leaf");
  },

  async resumed(flow) {
    await book(flow, "parent");
    return event(flow, "child", flow.child("child", Scenario, "fragile"));
  },

  async fragile(flow) {
    await book(flow, "child");
    return step(flow, "decline");
  },
};

await serve(Ledger, Lines);
await serve(
  Scenario,
  (flow, name) => {
    reach(flow.id, `start ${name}`);
    return scenarios[name](flow);
  },
  { version: 2 },
);
