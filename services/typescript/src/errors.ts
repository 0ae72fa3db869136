// The errors that handlers throw, and those that calls throw.

const CODES = [
  "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED",
  "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE",
  "DATA_LOSS", "UNAUTHENTICATED",
] as const;

/** A gRPC status code. */
export type Code = (typeof CODES)[number];

/** After `notSent` and `notExecuted`, the call has not run and is safe to retry. After `unknown`, it may have run. */
export type Outcome = "notSent" | "notExecuted" | "unknown";

/** The cause of a failure: a `qmesh::Reason`. Later versions may add others. */
export type Reason =
  | "noEndpoint" | "deadlineExceeded" | "idle" | "cancelled" | "overloaded" | "unreachable" | "connectionLost"
  | "panicked" | "unavailable" | "unknownService" | "unknownMethod" | "incompatible" | "unknownCodec" | "badArguments"
  | "badReply" | "tooLarge" | "refused" | "protocol" | "tooManyHops" | "moving" | "stale" | "other"
  | (string & {});

export interface StatusErrorOptions<D> extends ErrorOptions {
  /** Details for the caller, which the method's `errorData` describes. */
  data?: D;
}

/** Kept beside the errors, because a subclass may have a field `data` that is not meant for callers. */
const errorData = new WeakMap<Error, unknown>();

/** A declared error. The caller gets its code, message and data, and an entity commits its changes. */
export class StatusError<D = unknown> extends Error {
  override name = "StatusError";
  readonly code: Code;

  constructor(code: Code, message: string, options?: StatusErrorOptions<D>) {
    super(message, options);
    if (!CODES.includes(code)) throw new TypeError(`${code} is no status code: use one of ${CODES.join(", ")}`);
    this.code = code;
    if (options?.data !== undefined) errorData.set(this, options.data);
  }
}

export function dataOf(error: StatusError): unknown {
  return errorData.get(error);
}

/** Any error of a call. A handler that does not catch it fails with the same code, and commits nothing. */
export abstract class CallError<E = unknown> extends Error {
  abstract readonly outcome: Outcome | "answered";
  readonly code: Code;
  /** The service's own error, if its contract describes one. */
  readonly error: E | undefined;

  constructor(code: Code, message: string, error?: E, options?: ErrorOptions) {
    super(message, options);
    this.code = code;
    this.error = error;
  }
}

/** The called service answered with its own error. */
export class ServiceError<E = unknown> extends CallError<E> {
  override name = "ServiceError";
  readonly outcome = "answered";
  /** The error's data, if it has any. `hasErrorData` gives it a type. */
  declare readonly data?: unknown;
}

/** A stream was aborted, by its sender or by a failure. */
export class StreamError extends CallError<never> {
  override name = "StreamError";
  readonly outcome = "unknown";
}

/** The call failed without an answer of the service. */
export class Failure extends CallError<never> {
  override name = "Failure";
  readonly outcome: Outcome;
  readonly reason: Reason;
  /** The milliseconds to wait before a retry, if the service named them. */
  readonly retryAfter: number | undefined;

  constructor(outcome: Outcome, reason: Reason, code: Code, message: string, more: ErrorOptions & { retryAfter?: number } = {}) {
    super(code, message, undefined, more);
    this.outcome = outcome;
    this.reason = reason;
    this.retryAfter = more.retryAfter;
  }
}

/** The errors whose messages must stay inside the mesh. */
const internalErrors = new WeakSet<Error>();

/** Records the element `is_internal` of the error's frame. */
export function marked<T extends Error>(error: T, mark: unknown): T {
  if (mark === true) internalErrors.add(error);
  return error;
}

export function isInternal(error: unknown): boolean {
  return error instanceof Error && internalErrors.has(error);
}

export function codeNumber(code: Code): number {
  return CODES.indexOf(code) + 1;
}

export function codeName(code: number): Code {
  return CODES[code - 1] ?? "UNKNOWN";
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
