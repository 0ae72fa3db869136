// Keeps the promises of workflows from causing an `unhandledRejection`, which would end the process.
//
// A function may start two tasks, and await the second only after the first, perhaps days later. If the second is
// rejected meanwhile, Node would end the process, and each replay would end the next one. A listener cannot prevent
// that, because the program's own listeners would still run. So each promise of a decision gets a handler of its own.

import { promiseHooks } from "node:v8";

import { scopes } from "../scope.js";
import { trackNewPromise } from "./causality.js";
import { Execution } from "./execution.js";

/** The promises that the function has awaited or chained. */
const observed = new WeakSet<Promise<unknown>>();
let isAddingHandler = false;

/** Watches the promises that executions create, until the returned function is called. */
export function watchPromises(): () => void {
  return promiseHooks.onInit(onPromise) as () => void;
}

function onPromise(promise: Promise<unknown>, parent: Promise<unknown> | undefined): void {
  if (isAddingHandler) return;
  trackNewPromise(promise, parent);
  const execution = scopes.getStore();
  // The `then` of a subclass would run its constructor.
  if (!(execution instanceof Execution) || promise.constructor !== Promise) return;
  if (parent) observed.add(parent);
  isAddingHandler = true;
  promise.then(undefined, (error: unknown) => execution.noteRejection(error, () => observed.has(promise)));
  isAddingHandler = false;
}
