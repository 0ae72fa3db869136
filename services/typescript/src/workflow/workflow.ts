// Declares a workflow, and starts its runs.

import { explained } from "../description.js";
import type { Side } from "../layout.js";
import { checkKeys } from "../options.js";
import type { Schema } from "../schema.js";
import type { Flow, WorkflowFunction } from "./flow.js";
import { checkedValue, request, type RequestOptions, Run, wireSignal } from "./run.js";
import { checkSchema, type Passed, type SignalName, type Signals, typeOf, type WithOptions, type WorkflowTypes } from "./types.js";

/** The function of a workflow: `const order: FunctionOf<typeof Order> = async (flow, input) => { … }`. */
export type FunctionOf<W extends Workflow<any>> = WorkflowFunction<W["types"]>;
/** The flow of a workflow, for a helper that needs its signals or progress. Other helpers take a `Flow`. */
export type FlowOf<W extends Workflow<any>> = Flow<W["types"]>;

/** The name of a workflow, with the types of its values. */
export class Workflow<T extends WorkflowTypes = WorkflowTypes> {
  constructor(
    readonly name: string,
    readonly types: T,
  ) {}

  /** Returns the handle of the run with this id, without starting it. */
  run(id: string): Run<T> {
    if (typeof id !== "string" || !id) throw new TypeError(`the id of a run of ${this.name} must be a string that is not empty`);
    return new Run(this.name, this.types, id);
  }

  /** Starts a run unless it exists, and resolves once it is stored. It rejects if the run exists with another input. */
  async start(id: string, ...[input, options]: WithOptions<Passed<T, "input">, RequestOptions>): Promise<Run<T>> {
    const run = this.run(id);
    await request("start_run", await this.#wireStart(id, input), options);
    return run;
  }

  /** Stores a signal. If no run has this id, or that one has ended, this starts one in the same commit. */
  async signalWithStart<N extends SignalName<T>>(
    id: string,
    input: Passed<T, "input">,
    name: N,
    ...[value, options]: WithOptions<Passed<Signals<T>, N>, RequestOptions>
  ): Promise<Run<T>> {
    const run = this.run(id);
    const [start, signal] = await Promise.all([this.#wireStart(id, input), wireSignal(this.types, name, value)]);
    await request("start_run", { ...start, signal }, options);
    return run;
  }

  async #wireStart(id: string, input: unknown): Promise<object> {
    const schema = this.types.input;
    return { workflow: this.name, id, type: typeOf(schema, "input"), input: await checkedValue(schema, input, `the input of ${this.name}`) };
  }
}

/** Declares a workflow's name, such as `orders.Order`, and its types. Its callers need nothing else, whichever language serves it. */
export function workflow<const T extends WorkflowTypes = Record<never, never>>(name: string, types: T = {} as T): Workflow<T> {
  if (typeof name !== "string" || !name) throw new TypeError('name the workflow, as in workflow("orders.Order", { … })');
  explained(name, () => checkKeys(types, ["input", "output", "signals", "progress"]));
  const { input, output, progress, signals = {} } = types;
  const check = (part: string, schema: Schema, side: Side) => {
    checkSchema(`${name}: ${part}`, schema);
    explained(`${name}: ${part}`, () => typeOf(schema, side));
  };
  if (input) check("input", input, "input");
  if (output) check("output", output, "output");
  if (progress) check("progress", progress, "output");
  for (const [signal, schema] of Object.entries(signals)) check(`the signal ${signal}`, schema, "input");
  return new Workflow(name, types);
}
