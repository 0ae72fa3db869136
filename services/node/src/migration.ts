// Converts a stored state of an older version.

import type { Definition } from "./entity.js";
import { Fault } from "./invocation.js";
import { admits, type Layout } from "./layout.js";
import { at, type Path } from "./paths.js";
import { andThen, validate } from "./schema.js";
import { difference, type Fields, hasFields, mapLeaves, partOf } from "./values.js";

const incompatible = (message: string, options?: ErrorOptions) => new Fault("not_executed", "incompatible", message, options);

/** Returns the valid state in the current version, in a promise only if the schema is asynchronous. */
export function migrate({ schema, version, migrations }: Definition, layout: Layout, from: number, old: unknown): unknown {
  const migration = migrations?.[from];
  if (!migration) throw incompatible(`the stored state is invalid: it has version ${from}, and this worker has no migration to version ${version}`);
  let migrated: unknown;
  try {
    migrated = withBigints(layout, migration(old as never));
  } catch (cause) {
    throw incompatible(`the migration from version ${from} failed`, { cause });
  }
  const reject = (issues: string) => incompatible(`the migration from version ${from} returned an invalid state: ${issues}`);
  return andThen(validate(schema, migrated, reject), (valid) => {
    const loss = findLoss(layout, migrated, [], valid);
    if (loss) throw reject(loss);
    return valid;
  });
}

/** The host does not know the types of an older version, so it passes a small `bigint` as a number. */
function withBigints(layout: Layout, state: unknown): unknown {
  return mapLeaves(state, (leaf, path) => {
    if (!Number.isSafeInteger(leaf)) return leaf;
    const forms = layout.integerFormsAt(state, path);
    return forms.has("bigint") && !forms.has("number") ? BigInt(leaf as number) : leaf;
  });
}

/** Explains the first field that validation has dropped, and that looks renamed. `valid` is the part at `path`. */
function findLoss(layout: Layout, migrated: unknown, path: Path, valid: unknown): string | undefined {
  const given = path.reduce(partOf, migrated);
  if (!Array.isArray(given) && !(hasFields(given) && hasFields(valid))) return undefined;
  for (const key of Array.isArray(given) ? given.keys() : Object.keys(given)) {
    const kept = partOf(valid, key);
    if (kept !== undefined) {
      const loss = findLoss(layout, migrated, [...path, key], kept);
      if (loss) return loss;
    } else if (hasFields(given) && given[key] != null) {
      const heir = unsetFields(layout, migrated, path, given[key]).find((name) => difference(given[key], partOf(valid, name)));
      if (heir) return at([...path, key], `the schema lacks this field, and ${heir} is not set: return the value under its new name, or leave it out`);
    }
  }
  return undefined;
}

/** Lists the fields of the object at `path` that the migration has not set, and that could hold a value. */
function unsetFields(layout: Layout, migrated: unknown, path: Path, value: unknown): string[] {
  const given = path.reduce(partOf, migrated) as Fields;
  const declared = layout.typesAt(migrated, path).flatMap(({ properties = {} }) => Object.keys(properties));
  return declared.filter((name) => !Object.hasOwn(given, name) && layout.typesAt(migrated, [...path, name]).some((type) => admits(type, value)));
}
