// Finds state that a program would leave behind, because its calls of `configure` add up.
//
// Earlier releases used only the last call, so such a program has its state where that call alone puts it.

import { execFile } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { promisify } from "node:util";

import { binary } from "./binary.js";
import { camelCase } from "./names.js";
import { defaultName, flags, merged, type Settings } from "./settings.js";

/** The flags that decide where a node stores its state. */
const PLACE = ["data-dir", "name", "default-name", "state-store", "config"];

interface Place {
  readonly dataDir: string;
  readonly name: string;
  readonly hasDatabase: boolean;
}

/** Throws if `settings` give the node an empty store, while those of the `latest` call alone lead to one with files. */
export async function checkForStrandedState(settings: Settings, latest: Settings): Promise<void> {
  const [all, last] = [merged(settings), merged(latest)];
  const inherited = PLACE.filter((flag) => all[flag] !== undefined && all[flag] !== false && last[flag] === undefined);
  if (inherited.length === 0) return;
  const [now, before] = await Promise.all([placeOf(all), placeOf(last)]);
  const isInUse = (file: string) => existsSync(join(folderOf(now), file)) && !(isState(file) && now.hasDatabase);
  const files = existsSync(folderOf(before)) ? readdirSync(folderOf(before)).filter((file) => file.endsWith(".db")) : [];
  const stranded = files.find((file) => !isInUse(file) && !(isState(file) && before.hasDatabase));
  if (!stranded) return;

  const names = inherited.map((flag) => camelCase(flag.replaceAll("-", "_"))).join(", ");
  throw new Error(
    `this program has state in ${join(folderOf(before), stranded)}, but would start without it, because of an earlier call of configure (${names}). ` +
      `Remove that setting, or ${howToMove(before, now, stranded)}, or delete the file if you do not need it`,
  );
}

function howToMove(before: Place, now: Place, file: string): string {
  if (now.hasDatabase && isState(file)) return "restore a backup of the file into the database and delete it";
  const steps: string[] = [];
  // A store belongs to the mesh of its data directory, so the directory moves as a whole.
  if (before.dataDir !== now.dataDir) steps.push(`move the contents of ${before.dataDir} to ${now.dataDir}`);
  if (before.name !== now.name) steps.push(`move the .db files of ${folderOf({ ...now, name: before.name })} to ${folderOf(now)}`);
  return steps.join(" and then ");
}

function folderOf({ dataDir, name }: Place): string {
  return join(dataDir, "nodes", name);
}

function isState(file: string): boolean {
  return file.startsWith("state-");
}

/** Asks the command, because the environment and the settings file count too. */
async function placeOf(settings: Settings): Promise<Place> {
  const relevant = flags(settings).filter((flag) => /^--(data-dir|name|state-store|config)=/.test(flag));
  const { stdout } = await promisify(execFile)(binary(), ["config", "show", "--output=json", ...relevant], { windowsHide: true });
  const shown: { key: string; value: string | null; from: string }[] = JSON.parse(stdout).settings;
  const setting = (name: string) => shown.find(({ key }) => key === name)!;
  const name = setting("name").value ?? String(settings["default-name"] || defaultName());
  return { dataDir: resolve(setting("data_dir").value!), name, hasDatabase: setting("state_store").from !== "default" };
}
