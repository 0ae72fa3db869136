// Leaves the node before the process ends.

import cluster from "node:cluster";

import { process } from "./process.js";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** A signal repeated within this time counts once: wrappers such as npm forward the one that their group gets. */
const DUPLICATE_MS = 500;

export interface Attached {
  isServing(): boolean;
  /** `isFinal` means that the process exits afterwards. */
  leave(isFinal: boolean): Promise<void>;
}

const attached = new Set<Attached>();

/** Installs the process's listeners, until the returned function is called. */
export function leaveOnExit(session: Attached): () => void {
  attached.add(session);
  removeListeners();
  process.on("beforeExit", onIdle);
  if (cluster.isWorker) process.on("disconnect", onIdle);
  // This listener must run first, because one that the program added with `once` is gone afterwards.
  for (const signal of SIGNALS) process.prependListener(signal, onSignal);
  return () => {
    attached.delete(session);
    if (attached.size === 0) removeListeners();
  };
}

function removeListeners(): void {
  process.off("beforeExit", onIdle).off("disconnect", onIdle);
  for (const signal of SIGNALS) process.off(signal, onSignal);
}

function onIdle(): void {
  for (const session of attached) void session.leave(false);
}

async function onSignal(signal: NodeJS.Signals): Promise<void> {
  const isFinal = process.listenerCount(signal) === 1;
  const ignore = () => {};
  if (isFinal) {
    process.on(signal, ignore);
    setTimeout(() => process.off(signal, ignore), DUPLICATE_MS).unref();
  }
  // A later signal has its default effect.
  for (const name of SIGNALS) process.off(name, onSignal);
  const wasServing = [...attached].some((session) => session.isServing());
  await Promise.allSettled([...attached].map((session) => session.leave(isFinal)));
  if (!isFinal) return;
  // A signal is how a server ends, but it interrupts a script.
  if (wasServing) process.exit();
  removeListeners();
  process.off(signal, ignore).kill(process.pid, signal);
}
