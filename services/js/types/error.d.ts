export type Code = "CANCELLED" | "UNKNOWN" | "INVALID_ARGUMENT" | "DEADLINE_EXCEEDED" | "NOT_FOUND" | "ALREADY_EXISTS" | "PERMISSION_DENIED" | "RESOURCE_EXHAUSTED" | "FAILED_PRECONDITION" | "ABORTED" | "OUT_OF_RANGE" | "UNIMPLEMENTED" | "INTERNAL" | "UNAVAILABLE" | "DATA_LOSS" | "UNAUTHENTICATED";
export type Outcome = "notSent" | "notExecuted" | "unknown" | "answered";
/**
 * The status codes of gRPC.
 * @typedef {"CANCELLED" | "UNKNOWN" | "INVALID_ARGUMENT" | "DEADLINE_EXCEEDED" | "NOT_FOUND" | "ALREADY_EXISTS"
 *   | "PERMISSION_DENIED" | "RESOURCE_EXHAUSTED" | "FAILED_PRECONDITION" | "ABORTED" | "OUT_OF_RANGE"
 *   | "UNIMPLEMENTED" | "INTERNAL" | "UNAVAILABLE" | "DATA_LOSS" | "UNAUTHENTICATED"} Code
 */
/**
 * What is known of a failed call. After `notSent` and `notExecuted` the call did not run, and repeating it is
 * safe. After `unknown` it may have run. `answered` is the service's own error.
 * @typedef {"notSent" | "notExecuted" | "unknown" | "answered"} Outcome
 */
/**
 * A call has failed.
 * @template [E=unknown] The service's own error.
 */
export declare class QmeshError<E = unknown> extends Error {
    code: Code;
    outcome: Outcome;
    /** The service's own error, if the outcome is `answered`. */
    error: E | undefined;
    /**
     * @param {{ code: Code, outcome: Outcome, message: string, error?: E, cause?: unknown }} facts
     */
    constructor(facts: {
        code: Code;
        outcome: Outcome;
        message: string;
        error?: E;
        cause?: unknown;
    });
}
