// Warms a service up, and then tells each node that it is ready.

import { setTimeout as sleep } from "node:timers/promises";

import { logException } from "./exceptions.js";
import { scopes } from "./scope.js";
import { backoff, type Session } from "./session.js";
import { operate } from "./worker.js";

export type WarmUp = () => unknown;

/** The backoff of this attempt is about a third of a second. */
const FIRST_ATTEMPT = 4;

/** Returns the offer's `accepted`. `warmUp` succeeds once, however often the worker attaches. */
export function warmingUp(name: string, warmUp: WarmUp): (session: Session, id: number) => void {
  if (typeof warmUp !== "function") throw new TypeError("warmUp must be a function");
  /** The attempt that runs or has succeeded. */
  let warming: Promise<unknown> | undefined;

  async function announce(session: Session, id: number): Promise<void> {
    const drain = session.drainOf(session.offers.get(id)!).signal;
    const isOffered = () => !session.hasEnded && session.offers.has(id) && !drain.aborted;
    for (let attempt = FIRST_ATTEMPT; isOffered(); attempt++) {
      try {
        await (warming ??= begin());
        if (isOffered()) await operate("ready", { offer: id }, session);
        return;
      } catch (error) {
        if (isOffered()) logException({ session, id: 0 }, "warn", `${name} is not ready, and its warm-up is repeated`, error);
      }
      await sleep(backoff(attempt), undefined, { ref: false });
    }
  }

  function begin(): Promise<unknown> {
    return Promise.resolve()
      .then(() => warmUp())
      .catch((error: unknown) => {
        warming = undefined;
        throw error;
      });
  }

  // The handler that has called `serve` must not pass its deadline to the warm-up.
  return (session, id) => void scopes.run(undefined, announce, session, id);
}
