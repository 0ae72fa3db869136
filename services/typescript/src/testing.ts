// A real node in a temporary directory, for any test runner.

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import type { Contract } from "./contract.js";
import { reminderName } from "./effects.js";
import { milliseconds } from "./options.js";
import { process } from "./process.js";
import type { Settings } from "./settings.js";
import { attachmentFor, attachWith, leave, offerOnce, operate } from "./worker.js";
import type { WorkflowFunction } from "./workflow/flow.js";
import { replayOffer, type WorkflowOptions } from "./workflow/offer.js";
import type { WorkflowTypes } from "./workflow/types.js";
import type { Workflow } from "./workflow/workflow.js";

export interface TestNode {
  /** The node's data directory, for `qmesh --data-dir` and for other programs of the test. */
  readonly dataDir: string;
  /** Runs a pending reminder now, and resolves once it has committed. */
  runReminder(service: Contract | string, key: string, name: string): Promise<void>;
  /** Lets these milliseconds pass for the runs of this process's workflows, and resolves once they wait again. */
  skipTime(duration: number): Promise<void>;
  /**
   * Replays the text of `qmesh workflow export` against a function, and returns the number of runs. It runs no step, makes
   * no call, and rejects with the first operation that differs.
   */
  replayRuns<T extends WorkflowTypes>(
    workflow: Workflow<T>,
    run: WorkflowFunction<NoInfer<T>>,
    exported: string,
    options?: WorkflowOptions<NoInfer<T>>,
  ): Promise<number>;
  /** Closes everything that is served, waits for the node's end, and removes its directory. */
  close(): Promise<void>;
}

let isOpen = false;

/** Until `close`, this process uses a new node with mailboxes and maps. It ignores `QMESH_…` settings in the environment. */
export async function testNode(settings: Settings = {}): Promise<TestNode> {
  if (isOpen) throw new Error("a process has one test node at a time: close the previous one");
  const dataDir = await mkdtemp(join(tmpdir(), "qmesh-"));
  const remove = () => rm(dataDir, { recursive: true, force: true, maxRetries: 3 });
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("QMESH_")));
  const defaults = { defaultName: "test", with: "mailboxes,maps" };
  let previous: ReturnType<typeof attachWith>;
  try {
    previous = attachWith({ ...attachmentFor({ ...defaults, ...settings, dataDir }, { linger: 0 }), env, pinned: { dataDir } });
  } catch (error) {
    await remove();
    throw error;
  }
  isOpen = true;

  async function close(): Promise<void> {
    await leave();
    attachWith(previous);
    isOpen = false;
    await remove();
  }
  let closing: Promise<void> | undefined;
  return {
    dataDir,
    async runReminder(service, key, name) {
      await operate("run_reminder", { service: typeof service === "string" ? service : service.name, key, name: reminderName(name) });
    },
    async skipTime(duration) {
      await operate("skip_time", { ms: milliseconds("the duration", duration ?? NaN) });
    },
    async replayRuns(workflow, run, exported, options = {}) {
      return Number(await offerOnce(replayOffer(workflow, run, exported, options)));
    },
    close: () => (closing ??= close()),
  };
}
