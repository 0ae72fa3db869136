// Runs a workflow's function, from its input to its end.

import { StatusError } from "../errors.js";
import type { Frame } from "../protocol.js";
import { validateRecorded, validateResult } from "../stability.js";
import { failCommand, isDeclared } from "./errors.js";
import type { Execution } from "./execution.js";
import { Flow, type WorkflowFunction } from "./flow.js";
import { encodeOr } from "./results.js";
import type { WorkflowTypes } from "./types.js";

const KEEP_INPUTS = "let the schema accept the inputs of running runs again";

const badOutput = (issues: string) => new TypeError(`the output is invalid: ${issues}`);

/** Never rejects. */
export async function runFunction(execution: Execution, types: WorkflowTypes, run: WorkflowFunction<any>, event: Frame): Promise<void> {
  const [, given, version, patches] = event;
  // A run that has made operations must not be compensated because its schema has changed.
  const badInput = execution.isLive
    ? (issues: string) => new StatusError("INVALID_ARGUMENT", `the input is invalid: ${issues}`)
    : (issues: string) => new TypeError(`the recorded input no longer fits (${issues}): ${KEEP_INPUTS}`);
  try {
    // With AsyncLocalStorage every promise is expensive, so this awaits only what is asynchronous.
    let input = types.input && validateRecorded(types.input, given, badInput, (error) => execution.block(error));
    if (input instanceof Promise) input = await input;
    const returned = await run(new Flow(execution, types, Number(version), patches ?? []), input);
    let output = types.output && validateResult(types.output, returned, badOutput);
    if (output instanceof Promise) output = await output;
    execution.end(["return", encodeOr(output, badOutput)]);
  } catch (error) {
    if (isDeclared(error)) execution.end(failCommand(error));
    else execution.block(error);
  }
}
