export type Code = "CANCELLED" | "UNKNOWN" | "INVALID_ARGUMENT" | "DEADLINE_EXCEEDED" | "NOT_FOUND" | "ALREADY_EXISTS" | "PERMISSION_DENIED" | "RESOURCE_EXHAUSTED" | "FAILED_PRECONDITION" | "ABORTED" | "OUT_OF_RANGE" | "UNIMPLEMENTED" | "INTERNAL" | "UNAVAILABLE" | "DATA_LOSS" | "UNAUTHENTICATED";
export type Outcome = "notSent" | "notExecuted" | "unknown" | "answered";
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
