// The errors of steps, operations and runs.

import { CallError, StatusError } from "../errors.js";
import { brief } from "../invocation.js";

/** Ends a step without a retry. In the workflow's function, it fails the run like any `StatusError`. */
export class PermanentError extends StatusError {
  override name = "PermanentError";

  constructor(message: string, options?: ErrorOptions) {
    super("FAILED_PRECONDITION", message, options);
  }
}

/** An operation has no result. If the function does not catch this, the run fails and is compensated. */
export class OperationError extends Error {
  override name = "OperationError";

  constructor(
    /** After `error`, a step has used up its attempts, or a child has failed. `timeout` is that of a signal or a last attempt. */
    readonly reason: "error" | "permanent" | "timeout" | "cancelled",
    message: string,
  ) {
    super(message);
  }
}

/** The awaited run has ended without a result. */
export class RunError extends CallError<never> {
  override name = "RunError";
  readonly outcome = "answered";

  constructor(
    readonly status: "failed" | "cancelled" | "terminated",
    message: string,
  ) {
    super(status === "cancelled" ? "CANCELLED" : "ABORTED", message);
  }
}

/** The number of the operation that has caused each error. */
const operations = new WeakMap<object, number>();

export function ofOperation<E extends Error>(error: E, operation: number): E {
  operations.set(error, operation);
  return error;
}

/** Whether an error fails a run, instead of blocking it. `Promise.any` throws an `AggregateError`. */
export function isDeclared(error: unknown): error is Error {
  if (error instanceof AggregateError) return error.errors.length > 0 && error.errors.every(isDeclared);
  return error instanceof StatusError || error instanceof OperationError || operations.has(error as object);
}

/** Returns the command that fails a run with a declared error. */
export function failCommand(error: Error): [string, string, number | undefined] {
  if (error instanceof AggregateError) return failCommand(error.errors[0]);
  return ["fail", brief(error.message), operations.get(error) ?? operations.get(error.cause as object)];
}
