// Plays the node's part for one execution of a workflow's function.

import { Buffer } from "node:buffer";

import type { Workflow, WorkflowFunction, WorkflowTypes } from "@qmesh/node";

import { Invocation } from "../dist/invocation.js";
import { Reader } from "../dist/reader.js";
import type { Session } from "../dist/session.js";
import { workflowOffer } from "../dist/workflow/offer.js";
import { Writer } from "../dist/writer.js";

const CONTEXT = ["node/test", null, "run-1", null, null, null, null];
const [DECIDE, ATTEMPT, CLOSE] = [0, 1, 2];

/** Returns a frame as its receiver decodes it. */
function transmitted(frame: unknown[]): any[] {
  const writer = new Writer();
  writer.frame(frame, Infinity);
  const bytes = Buffer.from(writer.take());
  let received: any[] = [];
  new Reader((decoded) => (received = decoded)).read(bytes, bytes.length);
  return received;
}

/** Removes the nils at the end of a command, which mean nothing. */
function trimmed(command: unknown[]): unknown[] {
  return command.slice(0, command.findLastIndex((element) => element !== null) + 1);
}

export function execute<T extends WorkflowTypes>(workflow: Workflow<T>, run: WorkflowFunction<NoInfer<T>>) {
  const offer = workflowOffer(workflow, run, {});
  const answers = new Map<number, (frame: any[]) => void>();
  const logs: string[] = [];
  /** The steps so far, each with the operations that it follows. */
  const steps: { name: string; after: number[] }[] = [];
  const session = {
    invocations: new Map(),
    drainOf: () => new AbortController(),
    send: (frame: unknown[]) => answers.get(frame[1] as number)!(transmitted(frame)),
    sendRecord: (frame: any[]) => logs.push(`${frame[4]}: ${frame[5][1]}`),
  } as unknown as Session;

  function invoke(method: number, ...args: unknown[]): Promise<any[]> {
    const id = 2 * (answers.size + 1);
    const frame = transmitted([4, id, 1, method, CONTEXT, null, [7, ...args]]);
    return new Promise((resolve) => {
      answers.set(id, resolve);
      if (!offer.intercept!(session, id, frame)) new Invocation(session, id, offer, CONTEXT).start(method, null, frame[6]);
    });
  }

  async function decide(event: unknown[], { isLive = true, isLong = false } = {}): Promise<any[][]> {
    const commands: any[][] = (await invoke(DECIDE, event, isLive, isLong))[2];
    let after = event[0] === "start" ? [] : [event[1] as number];
    for (const [kind, name] of commands) {
      if (kind === "after") after = name;
      else if (kind === "step") steps.push({ name, after });
    }
    return commands.filter(([kind]) => kind !== "after").map(trimmed) as any[][];
  }

  return {
    logs,
    steps,
    decide,
    start: (input: unknown = null, { patches = [] as string[], isLive = true, isLong = false } = {}) =>
      decide(["start", input, 1, patches], { isLive, isLong }),
    done: (operation: number, value: unknown = null) => decide(["done", operation, value]),
    /** Returns the frame of the answer. */
    attempt: (operation: number) => invoke(ATTEMPT, operation, "attempt-id", 1, null),
    close: () => invoke(CLOSE),
  };
}
