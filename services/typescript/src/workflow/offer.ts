// Offers a workflow to the node, and passes its invocations to the executions.

import { Buffer } from "node:buffer";

import { Definitions } from "../definitions.js";
import { describeSchedule, explained } from "../description.js";
import { checkSchedule, type Schedule } from "../entity.js";
import type { Offer } from "../invocation.js";
import { checkKeys, milliseconds, positiveInteger } from "../options.js";
import { FAILURE, type Frame, REPLY } from "../protocol.js";
import type { Session } from "../session.js";
import { hasTestNode } from "../worker.js";
import { encode } from "../writer.js";
import { decide } from "./decisions.js";
import { Execution } from "./execution.js";
import type { WorkflowFunction } from "./flow.js";
import { runFunction } from "./function.js";
import { NO_VALUE, type Passed, type WorkflowTypes } from "./types.js";
import type { Workflow } from "./workflow.js";

const DECIDE = 0;
const ATTEMPT = 1;
const OVERLAPS = ["skip", "wait", "cancel", "allow"] as const;

export type WorkflowSchedule<T extends WorkflowTypes> = Schedule & {
  /** What happens to the new run if the previous one has not ended. The default is `skip`. */
  overlap?: (typeof OVERLAPS)[number];
} & (T extends { input: unknown } ? { input: Passed<T, "input"> } : { input?: undefined });

export interface WorkflowOptions<T extends WorkflowTypes = WorkflowTypes> {
  /** The version of the function, which new runs keep as `flow.version`. The default is 1. */
  version?: number;
  /** Milliseconds for which an ended run stays, at least a minute. The default is seven days. */
  retention?: number;
  /** Maximum operations in a run's journal. The default is 2,000. */
  operationsMax?: number;
  /** The default `concurrency` of a step, itself by default 1,024. */
  concurrency?: number;
  /** Starts runs at times of the calendar, with the id `NAME/TIME`. */
  schedules?: Readonly<Record<string, WorkflowSchedule<T>>>;
}

export function workflowOffer(workflow: Workflow<any>, run: WorkflowFunction<any>, options: WorkflowOptions<any>): Offer {
  // The host requires a concurrency, which does not apply to a workflow.
  return offerOf(workflow, run, "serve", { concurrency: 1, service: describe(workflow, options) });
}

export function replayOffer(workflow: Workflow<any>, run: WorkflowFunction<any>, exported: string, options: WorkflowOptions<any>): Offer {
  if (typeof exported !== "string") throw new TypeError('pass the text of the export, as in readFileSync("runs.jsonl", "utf8")');
  return offerOf(workflow, run, "replay_runs", { service: describe(workflow, options), exported });
}

function offerOf({ name, types }: Workflow<any>, run: WorkflowFunction<any>, operation: string, terms: object): Offer {
  if (typeof run !== "function") throw new TypeError(`${name} needs a function, as in async (flow, input) => { … }`);
  /** The executions end with their session. */
  const sessions = new WeakMap<Session, Map<number, Execution>>();
  const start = (execution: Execution, event: Frame) => void runFunction(execution, types, run, event);

  /** Answers `decide` and `close`, which need no context, span or cancellation. */
  function intercept(session: Session, id: number, [, , , method, context, , args]: Frame): boolean {
    if (method === ATTEMPT) return false;
    let executions = sessions.get(session);
    if (!executions) sessions.set(session, (executions = new Map()));
    const number = Number(args[0]);
    if (method === DECIDE) {
      const [, event, isLive, isLong] = args;
      if (event[0] === "start") executions.set(number, new Execution(session, name, context[2], context, start));
      const execution = executions.get(number);
      if (execution) decide({ execution, id, event, isLive, isLong });
      else session.send([FAILURE, id, "not_executed", "unavailable", null, "the worker does not have this execution", null]);
    } else {
      executions.get(number)?.close();
      executions.delete(number);
      session.send([REPLY, id, null]);
    }
    return true;
  }

  return {
    name,
    operation,
    terms,
    intercept,
    handler(_, [execution, step], invocation) {
      return sessions.get(invocation.session)?.get(Number(execution))?.steps.get(Number(step))?.handler(invocation);
    },
  };
}

/** Returns the argument `service`. Throws if an option is invalid. */
function describe({ name, types }: Workflow<any>, options: WorkflowOptions<any>): string {
  return explained(name, () => {
    checkKeys(options, ["version", "retention", "operationsMax", "concurrency", "schedules"]);
    const definitions = new Definitions();
    const workflow = {
      version: positiveInteger("version", options.version) ?? 1,
      input: types.input ? definitions.add(types.input, "input", "Input") : NO_VALUE,
      output: types.output ? definitions.add(types.output, "output", "Output") : NO_VALUE,
      retention_ms: milliseconds("retention", options.retention),
      operations_max: positiveInteger("operationsMax", options.operationsMax),
      concurrency: positiveInteger("concurrency", options.concurrency),
      schedules: options.schedules && Object.entries(options.schedules).map(([key, schedule]) => describeStarts(key, schedule)),
      skips_time: hasTestNode() || undefined,
    };
    return JSON.stringify({ name, methods: [], definitions: definitions.all, workflow });
  });
}

function describeStarts(name: string, schedule: WorkflowSchedule<any>): object {
  checkSchedule(name, schedule, ["overlap", "input"]);
  const { overlap = "skip" } = schedule;
  if (!OVERLAPS.includes(overlap)) throw new TypeError(`the overlap of the schedule ${name} must be one of ${OVERLAPS.join(", ")}`);
  const input = explained(`the input of the schedule ${name}`, () => encode(schedule.input));
  return { ...describeSchedule(name, schedule), overlap, input: Buffer.from(input.bytes).toString("base64") };
}
