// Passes events to executions, and answers with their commands once all their tasks wait.
//
// Node drains its microtasks between two consecutive immediates, and runs no timer or I/O there. So the first one
// passes on the events of all waiting decisions, and the second collects exactly the commands that these have caused.

import { setImmediate } from "node:timers";

import { messageOf } from "../errors.js";
import { type Frame, REPLY } from "../protocol.js";
import { scopes } from "../scope.js";
import { trackPromises } from "./causality.js";
import type { Execution } from "./execution.js";
import { watchPromises } from "./rejections.js";

export interface Decision {
  readonly execution: Execution;
  /** The id of the `INVOKE`. */
  readonly id: number;
  readonly event: Frame;
  readonly isLive: boolean;
  readonly isLong: boolean;
}

let waiting: Decision[] = [];

export function decide(decision: Decision): void {
  waiting.push(decision);
  if (waiting.length > 1) return;
  const batch = waiting;
  let hooks: (() => void)[];
  setImmediate(() => {
    waiting = [];
    hooks = [watchPromises(), trackPromises()];
    for (const next of batch) scopes.run(next.execution, () => next.execution.receive(next));
  });
  setImmediate(() => {
    for (const stop of hooks) stop();
    for (const next of batch) answer(next);
  });
}

function answer({ execution, id }: Decision): void {
  const commands = execution.takeCommands();
  try {
    execution.session.send([REPLY, id, commands]);
  } catch (error) {
    const remedy = "start fewer operations at once, or pass them smaller values";
    execution.session.send([REPLY, id, [["block", `the new operations cannot be sent: ${messageOf(error)}: ${remedy}`]]]);
  }
}
