// Finds the outcomes that running code has awaited, directly or through other promises.
//
// The node derives the id of a step without `arguments` from them. That id must not depend on the order in which other
// tasks proceed, because a restored run would repeat the step under another one.

import { promiseHooks } from "node:v8";

let pastCount = 0;

/** A set of outcomes, as a node in the graph of one execution. */
export class Past {
  /** Greater than that of each past which this one contains. */
  readonly #age = pastCount++;
  /** The start of the execution. */
  readonly #root: Past;

  constructor(
    private readonly before?: Past,
    private readonly others: readonly Past[] = [],
    /** Set if this is the outcome of an operation, which has begun after `before`. */
    private readonly operation?: number,
  ) {
    this.#root = before ? before.#root : this;
  }

  isOf(root: Past): boolean {
    return this.#root === root;
  }

  /** Ignores other executions, whose promises a module's variable may hold. */
  with(other: Past | undefined): Past {
    if (!other?.isOf(this.#root) || this.#follows(other)) return this;
    return other.#follows(this) ? other : new Past(this, [other]);
  }

  /** Returns operations whose outcomes, together with their own pasts, make up this set. */
  latest(): number[] {
    const operations: number[] = [];
    // The loop also visits what it adds.
    const visited = new Set<Past>([this]);
    for (const past of visited) {
      if (past.operation !== undefined) operations.push(past.operation);
      else if (past.before) for (const part of [past.before, ...past.others]) visited.add(part);
    }
    return operations;
  }

  #follows(earlier: Past): boolean {
    if (this === earlier) return true;
    let past = this.before;
    while (past && past.#age > earlier.#age) past = past.before;
    return past === earlier;
  }
}

interface Tracked {
  /** What its creator had awaited. */
  readonly past: Past;
  /** Set if it is the result of `then` or of an `await`. */
  readonly parent: Tracked | undefined;
  /** The promise that its reaction may count towards, as an element does towards `Promise.all`. */
  readonly join: Tracked | undefined;
  /** What the reactions had awaited that have counted towards this promise. */
  elements?: Past[];
  /** What its resolver had awaited. */
  result?: Past;
  hasReaction?: true;
}

/** Code that runs without interruption. */
interface Job {
  readonly past: Past;
  readonly reaction: Tracked | undefined;
  /** The promises without a parent that it has created. */
  readonly created: Tracked[];
  /** Whether it has neither created nor resolved another promise. */
  isIdle: boolean;
}

const tracked = new WeakMap<Promise<unknown>, Tracked>();
let job: Job | undefined;

export function currentPast(): Past | undefined {
  return job?.past;
}

export function runAfter(past: Past, work: () => void): void {
  job = { past, reaction: undefined, created: [], isIdle: false };
  try {
    work();
  } finally {
    job = undefined;
  }
}

/** Follows the promises of executions, until the returned function is called. */
export function trackPromises(): () => void {
  return promiseHooks.createHook({ before, after, settled }) as () => void;
}

export function trackNewPromise(promise: Promise<unknown>, parentPromise: Promise<unknown> | undefined): void {
  if (!job) return;
  job.isIdle = false;
  const parent = parentPromise && tracked.get(parentPromise);
  if (parent) parent.hasReaction = true;
  const created: Tracked = { past: job.past, parent, join: parentPromise && openPromise(job) };
  if (!parentPromise) job.created.push(created);
  tracked.set(promise, created);
}

/** A combinator creates its own promise, and then a reaction to each element. */
function openPromise({ created }: Job): Tracked | undefined {
  while (created.at(-1)?.hasReaction || created.at(-1)?.result) created.pop();
  return created.at(-1);
}

function before(promise: Promise<unknown>): void {
  const reaction = tracked.get(promise);
  // A promise that was resolved with another one has a `result` already.
  job = reaction && { past: reaction.past.with(reaction.parent?.result).with(reaction.result), reaction, created: [], isIdle: true };
}

function after(): void {
  const join = job?.reaction?.join;
  if (job?.isIdle && join && !join.result) (join.elements ??= []).push(job.past);
  job = undefined;
}

function settled(promise: Promise<unknown>): void {
  const resolved = job && tracked.get(promise);
  if (!job || !resolved) return;
  if (resolved !== job.reaction) job.isIdle = false;
  const elements = job.reaction?.join === resolved ? resolved.elements : undefined;
  resolved.result = elements ? new Past(job.past, elements) : job.past;
}
