// The options of operations, and their form in the protocol.

import { type CallOptions, checkKeys, milliseconds, positiveInteger } from "../options.js";

/** Limits the attempts of all runs of a workflow, on all nodes. Operations share the limits with the same `name` and `per`. */
export interface Limit {
  name: string;
  /** The tenant whose attempts are counted separately. */
  per?: string;
  /** Maximum attempts at once. */
  concurrency?: number;
  /** Lets `count` attempts start in each `period` of milliseconds, evenly spaced. */
  rate?: { count: number; period: number };
}

export interface Cancellable {
  /** Cancels the operation. Once it has aborted, further operations with it throw without beginning. */
  signal?: AbortSignal;
}

interface Retries extends Cancellable {
  /** Maximum failed attempts. The default is no limit. */
  attempts?: number;
  /** The milliseconds between two attempts. The default is from 1 s to 1 min. */
  backoff?: { first: number; longest: number };
  /** Maximum attempts with this name on one node. */
  concurrency?: number;
  limits?: readonly Limit[];
}

export interface StepOptions extends Retries {
  /** Milliseconds for one attempt. The default is 5 min, or none with `heartbeatTimeout`. */
  timeout?: number;
  /** Maximum milliseconds between two heartbeats. */
  heartbeatTimeout?: number;
  /** The values that decide the step's effect. They determine the attempt's `id`, and a replay with others blocks the run. */
  arguments?: unknown;
}

export type Addressing = Pick<CallOptions, "key" | "metadata">;

export interface FlowCallOptions extends Retries, Addressing {}

const RETRY_KEYS = ["attempts", "backoff", "concurrency", "limits", "signal"];
export const ADDRESSING_KEYS = ["key", "metadata"];
export const STEP_KEYS = [...RETRY_KEYS, "timeout", "heartbeatTimeout", "arguments", "result"];
export const CALL_KEYS = [...RETRY_KEYS, ...ADDRESSING_KEYS];

export function wirePolicy({ attempts, backoff, concurrency, limits, timeout, heartbeatTimeout }: StepOptions): object | null {
  const policy = {
    attempts: positiveInteger("attempts", attempts),
    backoff_ms: backoff === undefined ? undefined : wireBackoff(backoff),
    concurrency: positiveInteger("concurrency", concurrency),
    limits: limits === undefined ? undefined : wireLimits(limits),
    timeout_ms: milliseconds("timeout", timeout),
    heartbeat_timeout_ms: milliseconds("heartbeatTimeout", heartbeatTimeout),
  };
  return Object.values(policy).some((value) => value !== undefined) ? policy : null;
}

function wireBackoff(backoff: { first: number; longest: number }): unknown[] {
  checkKeys(backoff, ["first", "longest"]);
  return [milliseconds("backoff.first", backoff.first ?? NaN), milliseconds("backoff.longest", backoff.longest ?? NaN)];
}

function wireLimits(limits: readonly Limit[]): object[] {
  if (!Array.isArray(limits)) throw new TypeError('limits must be an array, as in [{ name: "mail", concurrency: 2 }]');
  return limits.map((limit: Limit) => {
    checkKeys(limit, ["name", "per", "concurrency", "rate"]);
    const { name, per, concurrency, rate } = limit;
    if (typeof name !== "string" || typeof (per ?? "") !== "string") throw new TypeError("a limit's name and per must be strings");
    return {
      name,
      per,
      concurrency: positiveInteger("a limit's concurrency", concurrency),
      rate: rate === undefined ? undefined : [positiveInteger("rate.count", rate.count ?? NaN), milliseconds("rate.period", rate.period ?? NaN)],
    };
  });
}
