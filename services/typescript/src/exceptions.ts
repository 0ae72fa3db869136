// Reports what a handler has thrown, to standard error and to the node's logs and traces.

import { LOG } from "./protocol.js";
import type { Trace } from "./scope.js";
import type { Session } from "./session.js";

/** Maximum characters of each text. The node keeps as many bytes. */
const TEXT_LENGTH_MAX = 4096;
/** Maximum causes in a stack trace. They may form a cycle. */
const CAUSES_MAX = 4;

/** Where an exception was thrown. `id` is that of the `INVOKE`, or 0. */
export interface Source extends Partial<Trace> {
  readonly session: Session;
  readonly id: number;
}

export function logException(source: Source, level: "error" | "warn", message: string, thrown: unknown): void {
  console[level](`qmesh: ${message}:`, thrown);
  const trace = [source.traceparent ?? null, source.tracestate ?? null];
  source.session.sendRecord([LOG, source.id, level, "qmesh", message, describeException(thrown), ...trace]);
}

/** Returns the type, the message and the stack trace. Other properties are left out, because they often hold requests. */
export function describeException(thrown: unknown): [string, string, string] {
  if (!(thrown instanceof Error)) return [typeof thrown, text(() => thrown), ""];
  return [text(() => thrown.name), text(() => thrown.message), text(() => stackOf(thrown))];
}

function stackOf(error: Error): string {
  const stacks = [];
  for (let next: unknown = error; next instanceof Error && stacks.length <= CAUSES_MAX; next = next.cause) stacks.push(next.stack);
  return stacks.join("\nCaused by: ");
}

function text(produce: () => unknown): string {
  try {
    return String(produce()).slice(0, TEXT_LENGTH_MAX);
  } catch {
    return "(no text)";
  }
}
