// One pass of a workflow's function through a run: its open operations, and the commands that it has issued.

import { logException } from "../exceptions.js";
import { brief, Fault, Invocation } from "../invocation.js";
import type { Frame } from "../protocol.js";
import { Scope, scopes } from "../scope.js";
import type { Session } from "../session.js";
import type { Step } from "./attempt.js";
import { currentPast, Past, runAfter } from "./causality.js";
import type { Decision } from "./decisions.js";
import { isDeclared } from "./errors.js";
import { withPlace } from "./places.js";

const FOREIGN_WAIT = "the function has waited for something other than an operation: use flow.sleep() for a timer, and flow.step() for I/O";
const IN_STEP = "a step cannot use its flow: return a value from the step, and use the flow after it";
const ORDINARY_CALL = "a replay would repeat this call: use flow.call(), or make the call in flow.step()";
/** Maximum exceptions that are kept until the function ends, to log those that it has not awaited. */
const REJECTIONS_MAX = 64;

interface Rejection {
  readonly error: unknown;
  isObserved(): boolean;
}

export class Execution extends Scope {
  /** The `INVOKE` of the current decision, or 0 between two events. */
  id = 0;
  /** False while the journal has further operations. */
  isLive = false;
  isLong = false;
  /** The operations and compensating steps so far. */
  count = 0;
  /** What gets the event of each open operation. */
  readonly open = new Map<number, { receive(event: Frame): void }>();
  /** The steps that may get an attempt. */
  readonly steps = new Map<number, Step>();
  #commands: unknown[][] = [];
  readonly #beginning = new Past();
  /** What the node takes the next operation to follow. */
  #after = this.#beginning;
  /** What each operation follows. */
  readonly #pasts: Past[] = [];
  #rejections: Rejection[] = [];
  /** After `failed`, other tasks may still register compensations. After `over`, no command counts. */
  #state: "running" | "failed" | "over" = "running";

  /** `start` gets the first event. */
  constructor(
    readonly session: Session,
    readonly workflow: string,
    readonly runId: string,
    context: Frame,
    private readonly start: (execution: Execution, event: Frame) => void,
  ) {
    super(context[4] ?? undefined, context[5] ?? undefined);
  }

  /** Begins a decision. */
  receive({ id, event, isLive, isLong }: Decision): void {
    this.id = id;
    this.isLive = isLive;
    this.isLong = isLong;
    if (this.#state === "over") return;
    if (event[0] === "start") return runAfter(this.#beginning, () => this.start(this, event));
    const number = Number(event[1]);
    const operation = this.open.get(number);
    if (!operation) return this.block(new Error(`the node has sent an event for operation ${number}, which is not open`));
    this.open.delete(number);
    this.steps.delete(number);
    this.#after = new Past(this.#pasts[number], [], number);
    runAfter(this.#after, () => operation.receive(event));
  }

  /** Ends a decision. */
  takeCommands(): unknown[][] {
    if (this.#state === "running" && this.open.size === 0) {
      // A task that has thrown may be what the function waits for.
      this.block(this.#rejections.find((rejection) => !rejection.isObserved())?.error ?? new Error(FOREIGN_WAIT));
    }
    if (this.#state !== "running") this.#logRejections();
    const commands = this.#commands;
    this.#commands = [];
    this.id = 0;
    return commands;
  }

  /** Its values must be encoded or immutable. */
  issue(command: unknown[]): void {
    if (this.#state === "over") return;
    if (this.id !== 0) return void this.#commands.push(command);
    const scope = scopes.getStore();
    for (const step of this.steps.values()) {
      const refuse = scope instanceof Invocation && step.attempts.get(scope);
      if (refuse) return refuse(new Fault("unknown", "bad_reply", withPlace(new Error(IN_STEP))));
    }
    this.block(new Error(FOREIGN_WAIT));
  }

  /** Issues a command that has a number. Returns that, unless the command does not count. */
  issueNumbered(command: unknown[]): number | undefined {
    const past = currentPast();
    if (past?.isOf(this.#beginning) && past !== this.#after) {
      this.#after = past;
      this.issue(["after", past.latest()]);
    }
    this.issue(command);
    if (this.#state === "over" || this.id === 0) return undefined;
    this.#pasts.push(this.#after);
    return this.count++;
  }

  /** Issues `return`, `restart` or `fail`. Only the first of them counts. */
  end(command: unknown[]): void {
    if (this.#state !== "running") return;
    this.issue(command);
    if (this.id !== 0) this.#state = command[0] === "fail" ? "failed" : "over";
  }

  /** Makes the run wait for repaired code. Between two events, the node learns of that at the next one. */
  block(error: unknown): void {
    if (this.#state === "over" || this.session.hasEnded) return;
    this.#state = "over";
    this.#commands.push(["block", brief(withPlace(error))]);
    this.#rejections = [];
    this.log("error", "is blocked", error);
  }

  close(): void {
    this.#state = "over";
  }

  log(level: "error" | "warn", what: string, error: unknown): void {
    logException(this, level, `the run ${this.runId} of ${this.workflow} ${what}`, error);
  }

  noteRejection(error: unknown, isObserved: () => boolean): void {
    if (isDeclared(error) || isObserved() || this.#rejections.length === REJECTIONS_MAX) return;
    this.#rejections.push({ error, isObserved });
  }

  override admitCall(): void {
    const error = new Error(ORDINARY_CALL);
    this.block(error);
    throw error;
  }

  #logRejections(): void {
    for (const { error, isObserved } of this.#rejections.splice(0)) {
      if (!isObserved()) this.log("error", "has not awaited a task that threw", error);
    }
  }
}
