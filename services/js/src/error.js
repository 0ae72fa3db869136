// The error type of calls and streams.

/**
 * The gRPC status codes.
 * @typedef {"CANCELLED" | "UNKNOWN" | "INVALID_ARGUMENT" | "DEADLINE_EXCEEDED" | "NOT_FOUND" | "ALREADY_EXISTS"
 *   | "PERMISSION_DENIED" | "RESOURCE_EXHAUSTED" | "FAILED_PRECONDITION" | "ABORTED" | "OUT_OF_RANGE"
 *   | "UNIMPLEMENTED" | "INTERNAL" | "UNAVAILABLE" | "DATA_LOSS" | "UNAUTHENTICATED"} Code
 */

/**
 * The outcome of a failed call. `notSent` and `notExecuted` mean that the call did not run and is safe to retry.
 * `unknown` means that it may have run. `answered` means that the service returned its own error.
 * @typedef {"notSent" | "notExecuted" | "unknown" | "answered"} Outcome
 */

/**
 * The error of a failed call.
 * @template [E=unknown] The service's own error.
 */
export class QmeshError extends Error {
  /**
   * @param {{ code: Code, outcome: Outcome, message: string, error?: E, cause?: unknown }} facts
   */
  constructor(facts) {
    super(facts.message, "cause" in facts ? { cause: facts.cause } : undefined);
    this.name = "QmeshError";
    this.code = facts.code;
    this.outcome = facts.outcome;
    /** The service's own error, if the outcome is `answered`. */
    this.error = facts.error;
  }
}
