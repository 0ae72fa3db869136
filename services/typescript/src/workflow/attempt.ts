// The attempts of a step.

import { setImmediate } from "node:timers";

import { messageOf, StatusError } from "../errors.js";
import { logException } from "../exceptions.js";
import { Fault, type Handler, type Invocation } from "../invocation.js";
import type { Frame } from "../protocol.js";
import type { Schema } from "../schema.js";
import { scopes } from "../scope.js";
import { operate } from "../worker.js";
import { PermanentError } from "./errors.js";
import { readPlain, writePlain, writeResult } from "./results.js";

/** One run of a step's body. */
export interface Attempt {
  /** The same for all attempts of the step. Pass it to other systems as an idempotency key. */
  readonly id: string;
  /** Counts from 1. */
  readonly number: number;
  /** The value of the latest heartbeat of an earlier attempt, or `undefined`. */
  readonly checkpoint: unknown;
  /** Aborts when the step is cancelled or has timed out, and at a heartbeat after its run was cancelled or has failed. */
  readonly signal: AbortSignal;
  /** Shows that the attempt is alive. A checkpoint is plain data of up to 16 KiB. Without one, the previous one stays. */
  readonly heartbeat: (checkpoint?: unknown) => Promise<void>;
}

const badCheckpoint = (issues: string) => new TypeError(`the checkpoint is invalid: ${issues}`);

export class Step {
  /** The running attempts, each with the function that fails it at once. */
  readonly attempts = new Map<Invocation, (fault: Fault) => void>();
  #isCancelled = false;

  /** A compensation has no result. */
  constructor(
    private readonly name: string,
    private readonly body: (attempt: Attempt) => unknown,
    private readonly result: Schema | "plain" | "none",
  ) {
    if (typeof body !== "function") throw new TypeError(`pass the step as a function, as in flow.step("${name}", () => work())`);
  }

  /** Tells the running attempts, and later ones. */
  cancel(): void {
    this.#isCancelled = true;
    // The body's listeners must run in its own scope, and after the decision.
    for (const invocation of this.attempts.keys()) scopes.run(invocation, () => setImmediate(() => invocation.interrupt()));
  }

  handler(invocation: Invocation): Handler {
    return { name: this.name, checksResult: true, run: (_, args) => this.#attempt(invocation, args) };
  }

  async #attempt(invocation: Invocation, args: Frame): Promise<unknown> {
    if (this.#isCancelled) invocation.interrupt();
    let result: unknown;
    try {
      result = await new Promise((resolve, reject) => {
        this.attempts.set(invocation, reject);
        Promise.resolve(this.body(attemptOf(invocation, args))).then(resolve, reject);
      });
    } catch (error) {
      throw this.#answerFor(error, invocation);
    } finally {
      this.attempts.delete(invocation);
    }
    if (this.result === "none") return null;
    const reject = (issues: string) => new Fault("unknown", "bad_reply", `the result of the step ${this.name} is invalid: ${issues}`);
    return writeResult(this.result === "plain" ? undefined : this.result, result, reject);
  }

  /** The node retries every error but one with the code of `PermanentError`. */
  #answerFor(error: unknown, invocation: Invocation): unknown {
    if (error instanceof PermanentError || error instanceof Fault || invocation.isCancelled) return error;
    if (!(error instanceof StatusError) && !invocation.signal.aborted) {
      logException(invocation, "warn", `the step ${this.name} of the run ${invocation.key} of ${invocation.offer.name} failed`, error);
    }
    return new StatusError("UNKNOWN", messageOf(error), { cause: error });
  }
}

function attemptOf(invocation: Invocation, [, , id, number, stored]: Frame): Attempt {
  let latest: unknown = stored;
  return {
    id,
    number: Number(number),
    checkpoint: readPlain(stored) ?? undefined,
    get signal() {
      return invocation.signal;
    },
    async heartbeat(checkpoint) {
      if (checkpoint !== undefined) latest = writePlain(checkpoint, badCheckpoint);
      if (invocation.session.hasEnded) return;
      const args = { attempt_id: id, attempt_number: number, checkpoint: latest ?? null };
      try {
        if (await operate("heartbeat", args, invocation.session)) invocation.interrupt();
      } catch (error) {
        // The node's death has aborted the signal, which is all that a heartbeat would tell.
        if (!invocation.session.hasEnded) throw error;
      }
    },
  };
}
