// The handle of a run.

import { randomUUID } from "node:crypto";

import type { Target } from "../call.js";
import { Failure, ServiceError } from "../errors.js";
import { type CallOptions, checkKeys } from "../options.js";
import { HOST } from "../protocol.js";
import { andThen, type Schema } from "../schema.js";
import { validateAnswer, validateWhole } from "../stability.js";
import { call, waitFor } from "../worker.js";
import type { Encoded } from "../writer.js";
import { RunError } from "./errors.js";
import { encodeOr } from "./results.js";
import { outputType, progressSchema, signalSchema, typeOf } from "./types.js";
import type { Gotten, Passed, SignalName, Signals, WithOptions, WorkflowTypes } from "./types.js";

export type RunStatus =
  | "running" | "waiting" | "retrying" | "compensating" | "blocked"
  | "completed" | "failed" | "cancelled" | "terminated";

export interface RunInfo {
  readonly status: RunStatus;
  /** The current operations, or why the run is retrying, is blocked or has failed. */
  readonly detail: string;
  /** The version of the workflow that has started or restarted the run. */
  readonly version: number;
  readonly restarts: number;
  readonly startedAt: Date;
  /** When the run got its status. */
  readonly since: Date;
  readonly attributes: Readonly<Record<string, string>>;
  /** How many signals of each name were left when the run ended. */
  readonly untakenSignals: Readonly<Record<string, number>>;
}

export type RequestOptions = Pick<CallOptions, "idempotencyKey" | "idempotencyScope" | "metadata" | "signal">;
export type WaitOptions = Pick<CallOptions, "timeout" | "signal">;

const ENDS = ["failed", "cancelled", "terminated"] as const;

const operation = (method: string): Target => ({ service: HOST, method, download: false });

export class Run<T extends WorkflowTypes = WorkflowTypes> {
  readonly #workflow: string;
  readonly #types: T;

  constructor(
    workflow: string,
    types: T,
    readonly id: string,
  ) {
    this.#workflow = workflow;
    this.#types = types;
  }

  /** Waits for the run's output, through crashes and also while it is blocked. Throws a `RunError` if it ends without one. */
  result(options: WaitOptions = {}): Promise<Gotten<T, "output">> {
    return this.#await("output", this.#types.output, options);
  }

  /** Returns the latest progress, and waits if there is none yet. */
  async progress(options: WaitOptions = {}): Promise<Gotten<T, "progress", never>> {
    return this.#await("progress", progressSchema(this.#types), options);
  }

  /** Stores a signal, which waits until the run takes it. */
  async signal<N extends SignalName<T>>(name: N, ...[value, options]: WithOptions<Passed<Signals<T>, N>, RequestOptions>): Promise<void> {
    await request("signal_run", { workflow: this.#workflow, id: this.id, ...(await wireSignal(this.#types, name, value)) }, options);
  }

  async status(options: WaitOptions = {}): Promise<RunInfo> {
    const info = await this.#call("status", {}, options);
    return {
      status: info.status,
      detail: info.detail,
      version: Number(info.version),
      restarts: Number(info.restarts),
      startedAt: new Date(Number(info.started_ms)),
      since: new Date(Number(info.since_ms)),
      attributes: info.attributes ?? {},
      untakenSignals: info.untaken_signals ?? {},
    };
  }

  /** Makes the run stop and compensate. `result` waits for that. */
  async cancel(options: WaitOptions = {}): Promise<void> {
    await this.#call("cancel", {}, options);
  }

  /** Continues a failed run at the operations that have failed, or `from` the operation with this name or number. */
  async resume({ from, ...options }: WaitOptions & { from?: string | number } = {}): Promise<void> {
    await this.#call("resume", { from: from?.toString() }, options, randomUUID());
  }

  #call(method: string, args: object, options: WaitOptions, idempotencyKey?: string): Promise<any> {
    checkKeys(options, ["timeout", "signal"]);
    return call({ service: this.#workflow, method, download: false }, args, undefined, { ...options, key: this.id, idempotencyKey }).answer;
  }

  async #await(part: "output" | "progress", schema: Schema | undefined, options: WaitOptions): Promise<any> {
    checkKeys(options, ["timeout", "signal"]);
    const args = { workflow: this.#workflow, id: this.id, type: outputType(schema), progress: part === "progress" || undefined };
    let value: unknown;
    try {
      value = await waitFor(operation("await_run"), args, options);
    } catch (error) {
      if (!(error instanceof ServiceError)) throw error;
      const end = ENDS.find((status) => status === error.error);
      throw end ? new RunError(end, error.message) : error;
    }
    return schema && validateAnswer(schema, value, (issues) => new Failure("unknown", "badReply", "INTERNAL", `the ${part} is invalid: ${issues}`));
  }
}

/** Runs `start_run` or `signal_run`. */
export function request(method: string, args: object, options: RequestOptions = {}): Promise<unknown> {
  checkKeys(options, ["idempotencyKey", "idempotencyScope", "metadata", "signal"]);
  return call(operation(method), args, undefined, options).answer;
}

export async function wireSignal(types: WorkflowTypes, name: string, value: unknown): Promise<object> {
  const schema = signalSchema(types, name);
  return { name, type: typeOf(schema, "input"), value: await checkedValue(schema, value, `the signal ${name}`) };
}

/** Refuses a value that the run would refuse. It is sent as it was given, so that the run applies a transform only once. */
export function checkedValue(schema: Schema | undefined, value: unknown, what: string): Encoded | Promise<Encoded> {
  const reject = (issues: string) => new Failure("notSent", "badArguments", "INVALID_ARGUMENT", `${what} is invalid: ${issues}`);
  const encoded = encodeOr(value, reject);
  if (schema) return andThen(validateWhole(schema, value ?? null, reject), () => encoded);
  if (value !== undefined && value !== null) throw reject("the workflow has no schema for it: declare one, as in workflow(name, { input })");
  return encoded;
}
