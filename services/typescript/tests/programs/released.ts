// The program whose data is in `../released`, so it must not change. Each folder there has a release's name.
//
// The package and the binary of that release have written the folder with this command. The date keeps the
// stored reply from expiring.
//
//     faketime 2100-01-01 node released.js FOLDER

import { resolve } from "node:path";
import process from "node:process";

import { client, contract, Entity, remind, serve, workflow } from "@qmesh/node";
import { testNode } from "@qmesh/node/testing";
import { z } from "zod";

import { qmesh, until } from "../support.js";

export const DAY = 24 * 3_600_000;
/** The steps that have run in this process. */
export const steps: string[] = [];

const Deposit = z.object({ note: z.string(), amount: z.number() });
const State = z.object({
  city: z.string().nullable().default(null),
  deposits: z.array(Deposit).default([]),
  points: z.int64().default(0n),
});

export const FIRST_DEPOSIT = { note: "første", amount: 2.5 };

export const Account = contract("released.Account", {
  deposit: { input: z.object({ city: z.string(), deposit: Deposit }), output: z.int32() },
  earn: { input: z.object({ points: z.int64() }), output: z.int64() },
  statement: { output: State, reads: true },
});

export const Trip = workflow("released.Trip", {
  input: z.enum(["sleep", "signal"]),
  output: z.array(z.string()),
  signals: { extra: z.string() },
});

class StoredAccount extends Entity(State, { indexes: { city: "city" }, reminders: ["reward"] }) {
  deposit({ city, deposit }: { city: string; deposit: z.infer<typeof Deposit> }) {
    this.state.city = city;
    remind(this.reward, 30 * DAY);
    return this.state.deposits.push(deposit);
  }

  earn({ points }: { points: bigint }) {
    this.state.points += points;
    return this.state.points;
  }

  statement() {
    return this.state;
  }

  reward() {
    this.state.points += 1n;
  }
}

function book(item: string, id: string): string {
  steps.push(item);
  return `${item} ${id}`;
}

export async function serveAll(): Promise<void> {
  await serve(Account, StoredAccount);
  await serve(Trip, async (flow, wait) => {
    const booked = await Promise.all(
      ["flight", "hotel"].map((item) => flow.step("book", ({ id }) => book(item, id), { arguments: item })),
    );
    const points = await flow.call("earn", client(Account, { key: flow.id }).earn, { points: 7n });
    if (wait === "sleep") await flow.sleep("season", 30 * DAY);
    const last = wait === "sleep" ? "taxi" : await flow.signal("extra");
    return [...booked, `${points} points`, await flow.step("book", ({ id }) => book(last, id))];
  });
}

async function write(folder: string): Promise<void> {
  const node = await testNode({ with: [] });
  await serveAll();
  const ada = client(Account, { key: "ada" });
  await ada.deposit({ city: "Oslo", deposit: FIRST_DEPOSIT }, { idempotencyKey: "first" });
  await ada.earn({ points: 2n ** 60n });
  for (const run of [await Trip.start("sleeping", "sleep"), await Trip.start("waiting", "signal")]) {
    await until("the run waits", async () => (await run.status()).status === "waiting");
  }
  await qmesh(node.dataDir, "backup", resolve(folder));
  await node.close();
}

if (import.meta.main) await write(process.argv[2]);
