// One operation, from its command until its event.

import { serviceError } from "../error-data.js";
import { codeName, Failure, type Outcome } from "../errors.js";
import { camelCase } from "../names.js";
import type { Frame } from "../protocol.js";
import { andThen, type Schema } from "../schema.js";
import { settle } from "../settle.js";
import type { Step } from "./attempt.js";
import { ofOperation, OperationError } from "./errors.js";
import type { Execution } from "./execution.js";

/** The result of an operation, which has begun whether or not it is awaited. */
export interface Operation<T> extends Promise<T> {
  /** Cancels it, unless it has ended. It then throws an `OperationError`, but may still return its result. */
  cancel(): void;
}

export interface Plan {
  readonly command: unknown[];
  /** Converts the value of `done`. An error blocks the run, unless `skip` is set. */
  readonly decode?: (value: any) => unknown;
  /** Gets the error of `decode`, after which the operation begins again. */
  readonly skip?: (error: unknown) => void;
  readonly step?: Step;
  readonly errorData?: Schema;
}

const ignore = () => {};

/** Returns an operation that never ends, for a run that is blocked or restarts. */
export function endless(): Operation<never> {
  return Object.assign(new Promise<never>(ignore), { cancel: ignore });
}

export class Pending {
  readonly operation: Operation<any>;
  #resolve: (value: unknown) => void = ignore;
  #reject: (error: unknown) => void = ignore;
  /** Set while it is open. */
  #number: number | undefined;
  #isCancelled = false;

  constructor(
    private readonly execution: Execution,
    private readonly plan: Plan,
    private readonly signal: AbortSignal | undefined,
  ) {
    const result = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    this.operation = Object.assign(result, { cancel: this.#cancel });
    this.#begin();
  }

  receive(event: Frame): void {
    const number = this.#number!;
    this.#number = undefined;
    this.signal?.removeEventListener("abort", this.#cancel);
    if (event[0] === "done") void settle(() => this.plan.decode?.(event[2]), this.#resolve, (error) => this.#refuse(error));
    else void andThen(this.#errorOf(event), (error) => this.#reject(ofOperation(error, number)));
  }

  #begin(): void {
    const { execution, signal } = this;
    const { command, step } = this.plan;
    if (this.#isCancelled || signal?.aborted) {
      // Between two events, no hook handles the rejection.
      this.operation.catch(ignore);
      return this.#reject(new OperationError("cancelled", "cancelled"));
    }
    this.#number = execution.issueNumbered(command);
    if (this.#number === undefined) return;
    execution.open.set(this.#number, this);
    if (step) execution.steps.set(this.#number, step);
    signal?.addEventListener("abort", this.#cancel);
  }

  readonly #cancel = (): void => {
    if (this.#isCancelled) return;
    this.#isCancelled = true;
    if (this.#number === undefined) return;
    this.execution.issue(["cancel", this.#number]);
    this.plan.step?.cancel();
  };

  #refuse(error: unknown): void {
    if (!this.plan.skip) return this.execution.block(error);
    this.plan.skip(error);
    this.#begin();
  }

  #errorOf(event: Frame): Error | Promise<Error> {
    if (event[0] === "stopped") return new OperationError(event[2], event[3]);
    if (event[0] === "error") return serviceError(event[2], event[3], event[4], this.plan.errorData);
    return new Failure(camelCase(event[2]) as Outcome, camelCase(event[3]), codeName(event[4]), event[5]);
  }
}
