// The operations that a workflow's function can make.

import { asDeclared } from "../arguments.js";
import { merge, storableBinding } from "../client.js";
import { messageOf } from "../errors.js";
import { checkKeys, milliseconds, wireOptions } from "../options.js";
import { andThen, type Input, type Output, type Schema } from "../schema.js";
import { settle } from "../settle.js";
import { validateAnswer, validateNextInput, validateRecorded, validateResult } from "../stability.js";
import { kindOf } from "../values.js";
import { type Attempt, Step } from "./attempt.js";
import type { Execution } from "./execution.js";
import { endless, type Operation, Pending, type Plan } from "./operation.js";
import { ADDRESSING_KEYS, CALL_KEYS, STEP_KEYS, wirePolicy } from "./policy.js";
import type { Addressing, Cancellable, FlowCallOptions, StepOptions } from "./policy.js";
import { encodeOr, readResult } from "./results.js";
import { checkSchema, outputType, progressSchema, signalSchema, typeOf } from "./types.js";
import type { Gotten, Passed, SignalName, Signals, WithOptions, WorkflowTypes } from "./types.js";
import { Workflow } from "./workflow.js";

type Awaitable<T> = T | PromiseLike<T>;

/** Given the same results, it must make the same operations in the same order. */
export type WorkflowFunction<T extends WorkflowTypes> = (flow: Flow<T>, input: Gotten<T, "input">) => Awaitable<Passed<T, "output">>;

/** The journal has null for `undefined`. */
type Recorded<R> = R extends void ? null : R;

type CallParameters<A, Options> = undefined extends A
  ? [args?: NoInfer<A>, options?: Options]
  : [args: NoInfer<A>, options?: Options];

const KEEP_RESULTS = "restore the schema, and use a new one only in new runs, with flow.version or flow.patched()";

const invalid = (what: string) => (issues: string) => new TypeError(`invalid ${what}: ${issues}`);

/** A run, as its function sees it. Wrong arguments block the run instead of throwing, so that no `catch` hides them. */
export class Flow<T extends WorkflowTypes = WorkflowTypes> {
  /** The id of the run. */
  readonly id: string;
  readonly #execution: Execution;
  readonly #types: WorkflowTypes;
  readonly #recordedPatches: ReadonlySet<string>;
  /** Whether this execution has taken or declined each patch that it has met. */
  readonly #patches = new Map<string, boolean>();

  constructor(
    execution: Execution,
    types: WorkflowTypes,
    /** The version of the workflow that has started or restarted the run. */
    readonly version: number,
    recordedPatches: readonly string[],
  ) {
    this.id = execution.runId;
    this.#execution = execution;
    this.#types = types;
    this.#recordedPatches = new Set(recordedPatches);
  }

  /** Whether this code has run before. Use it only to keep a replay from repeating logs. */
  get isReplaying(): boolean {
    return !this.#execution.isLive;
  }

  /** Runs any code at least once, until it returns or throws a `PermanentError`, and records its result. */
  step<S extends Schema>(
    name: string,
    body: (attempt: Attempt) => Awaitable<Input<NoInfer<S>>>,
    options: StepOptions & { result: S },
  ): Operation<Output<S>>;
  /** Without the schema `result`, the result must be plain data. */
  step<R>(name: string, body: (attempt: Attempt) => R, options?: StepOptions & { result?: undefined }): Operation<Recorded<Awaited<R>>>;
  step(name: string, body: (attempt: Attempt) => unknown, options: StepOptions & { result?: Schema } = {}): Operation<unknown> {
    return this.#begin("step", name, options, STEP_KEYS, () => {
      const { result } = options;
      if (result !== undefined) checkSchema("result", result);
      const changed = (issues: string) => new TypeError(`the recorded result of the step ${name} no longer fits (${issues}): ${KEEP_RESULTS}`);
      return {
        command: ["step", name, encodeOr(options.arguments, invalid("arguments")), wirePolicy(options)],
        step: new Step(name, body, result ?? "plain"),
        decode: (value) => readResult(result, value, changed),
      };
    });
  }

  /** Repeats the call of a client's method until it has a response. It takes effect once at a durable entity. */
  call<A, R>(name: string, method: (args: A) => Promise<R>, ...[args, options]: CallParameters<A, FlowCallOptions>): Operation<R> {
    return this.#begin("call", name, options ?? {}, CALL_KEYS, () => {
      const { target, elements } = storedCall("call", method, args, options);
      const { schema, isVoid, errorData } = target;
      return {
        command: ["call", name, ...elements, wirePolicy(options ?? {})],
        decode: isVoid ? undefined : (value) => (schema ? validateAnswer(schema, value, invalid(`result of the call ${name}`)) : value),
        errorData,
      };
    });
  }

  /** Waits for these milliseconds. */
  sleep(name: string, duration: number, options: Cancellable = {}): Operation<void> {
    return this.#begin("sleep", name, options, ["signal"], () => ({
      command: ["sleep", name, milliseconds("the duration", duration ?? NaN), false],
    }));
  }

  sleepUntil(name: string, time: Date, options: Cancellable = {}): Operation<void> {
    return this.#begin("sleepUntil", name, options, ["signal"], () => {
      if (kindOf(time) !== "Date" || Number.isNaN(time.getTime())) throw new TypeError("the time must be a valid Date");
      return { command: ["sleep", name, Math.max(0, time.getTime()), true] };
    });
  }

  /** Takes the oldest signal of this name. After `within` milliseconds, it throws an `OperationError` with the reason `timeout`. */
  signal<N extends SignalName<T>>(name: N, options: Cancellable & { within?: number } = {}): Operation<Gotten<Signals<T>, N>> {
    return this.#begin("signal", name, options, ["within", "signal"], () => {
      const schema = signalSchema(this.#types, name);
      return {
        command: ["signal", name, typeOf(schema, "input"), milliseconds("within", options.within)],
        decode: (value) => validateRecorded(schema, value, invalid(`signal ${name}`), (error) => this.#execution.block(error)),
        skip: (error) => {
          if (this.#execution.isLive) this.#execution.log("warn", "drops a signal, and waits again", error);
        },
      };
    });
  }

  /** Runs another workflow, and returns its output. The default `id` is `PARENT/NAME`, then `PARENT/NAME/2`. */
  child<C extends WorkflowTypes>(
    name: string,
    workflow: Workflow<C>,
    ...[input, options]: WithOptions<Passed<C, "input">, Cancellable & { id?: string }>
  ): Operation<Gotten<C, "output">> {
    return this.#begin("child", name, options ?? {}, ["id", "signal"], () => {
      if (!(workflow instanceof Workflow)) throw new TypeError('pass a workflow, as in flow.child("order", Order, input)');
      if (typeof (options?.id ?? "") !== "string") throw new TypeError("id must be a string");
      const { input: inputSchema, output } = workflow.types;
      const encoded = encodeOr(input, invalid("input"));
      return {
        command: ["child", name, workflow.name, options?.id, typeOf(inputSchema, "input"), encoded, outputType(output)],
        decode: output && ((value) => validateAnswer(output, value, invalid(`output of the child ${name}`))),
      };
    });
  }

  /** Returns the time, which a replay sees again. */
  now(name: string): Promise<Date> {
    return this.#begin("now", name, {}, [], () => ({ command: ["now", name], decode: (time) => new Date(Number(time)) }));
  }

  /** Registers a call as a compensation. Do that after the call that it undoes. */
  undo<A>(name: string, method: (args: A) => Promise<unknown>, ...[args, options]: CallParameters<A, Addressing>): void {
    this.#checked("undo", name, () => {
      checkKeys(options ?? {}, ADDRESSING_KEYS);
      this.#execution.issue(["undo", name, ...storedCall("undo", method, args, options).elements]);
    });
  }

  /** Registers a step as a compensation. Do that before the step that it undoes, which can have an effect without a result. */
  undoStep(name: string, body: (attempt: Attempt) => unknown): void {
    this.#checked("undoStep", name, () => {
      const step = new Step(name, body, "none");
      const number = this.#execution.issueNumbered(["undo_step", name]);
      if (number !== undefined) this.#execution.steps.set(number, step);
    });
  }

  /** Whether the run takes new code. It is false if the run has passed this place with the old code, and then stays false. */
  patched(name: string): boolean {
    return this.#checked("patched", name, () => this.#takes(name, this.#execution.isLive)) ?? false;
  }

  /** Whether the journal is half full, so that a loop should restart. */
  isLong(): boolean {
    const { count, isLive, isLong } = this.#execution;
    return this.#takes(`long/${count}`, isLive && isLong);
  }

  /** Begins the run again, with an empty journal and the current version. It never resolves: write `return flow.restart(input)`. */
  restart(input: Passed<T, "input">): Promise<never> {
    const reject = invalid("input of flow.restart()");
    const schema = this.#types.input;
    void settle(
      () => {
        const command = ["restart", encodeOr(input, reject)];
        // After the restart, an invalid input would fail the run, whose journal would be gone.
        return andThen(schema && validateNextInput(schema, input, reject), () => command);
      },
      (command) => this.#execution.end(command),
      (error) => this.#execution.block(error),
    );
    return endless();
  }

  /** Reports a value to the callers of `progress()`. */
  setProgress(progress: Passed<T, "progress", never>): void {
    const reject = invalid("progress");
    void settle(
      () => {
        const schema = progressSchema(this.#types);
        return andThen(validateResult(schema, progress, reject), (valid) => ["progress", typeOf(schema, "output"), encodeOr(valid, reject)]);
      },
      (command) => this.#execution.issue(command),
      (error) => this.#execution.block(error),
    );
  }

  /** Lets `find(workflow, "attribute", "NAME=VALUE")` and operators find the run. */
  setAttribute(name: string, value: string): void {
    this.#checked("setAttribute", name, () => {
      if (typeof value !== "string") throw new TypeError("the value must be a string");
      this.#execution.issue(["attribute", name, value]);
    });
  }

  #takes(patch: string, takesNewPatch: boolean): boolean {
    let isTaken = this.#patches.get(patch);
    if (isTaken === undefined) {
      isTaken = takesNewPatch || this.#recordedPatches.has(patch);
      this.#patches.set(patch, isTaken);
      if (isTaken) this.#execution.issue(["patch", patch]);
    }
    return isTaken;
  }

  #begin(method: string, name: string, options: Cancellable, keys: readonly string[], plan: () => Plan): Operation<any> {
    const pending = this.#checked(method, name, () => {
      checkKeys(options, keys);
      const { signal } = options;
      if (signal !== undefined && typeof signal?.addEventListener !== "function") throw new TypeError("signal must be an AbortSignal");
      return new Pending(this.#execution, plan(), signal);
    });
    return pending?.operation ?? endless();
  }

  /** Blocks the run if `work` throws. */
  #checked<R>(method: string, name: string, work: () => R): R | undefined {
    if (typeof name !== "string" || !name) {
      this.#execution.block(new TypeError(`flow.${method}() takes a name as its first argument`));
      return undefined;
    }
    try {
      return work();
    } catch (error) {
      this.#execution.block(new TypeError(`flow.${method}("${name}"): ${messageOf(error)}`));
      return undefined;
    }
  }
}

/** Returns the service, the method, the options and the arguments of a command. */
function storedCall(use: string, method: unknown, args: unknown = {}, { key, metadata }: Addressing = {}) {
  const { target, defaults } = storableBinding(method, `flow.${use}("reserve", client(Stock).reserve, { count: 1 })`);
  if (kindOf(args) !== "Object") throw new TypeError("the arguments must be an object with a field for each parameter");
  const options = wireOptions(merge(defaults, { key, metadata }));
  const given = target.input ? asDeclared(target.input, args) : args;
  return { target, elements: [target.service, target.method, options, encodeOr(given, invalid("arguments"))] };
}
