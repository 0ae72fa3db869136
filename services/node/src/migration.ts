// Converts a stored state of an older version.

import type { Definition } from "./entity.js";
import { Fault } from "./invocation.js";
import { admits, layoutOf } from "./layout.js";
import { at, type Path } from "./paths.js";
import { andThen, type Schema } from "./schema.js";
import { validateWhole } from "./stability.js";
import { difference, droppedFields, type Fields, partOf } from "./values.js";

const incompatible = (message: string, options?: ErrorOptions) => new Fault("not_executed", "incompatible", message, options);

/** Returns the valid state in the current version, in a promise only if the schema is asynchronous. */
export function migrate({ schema, version, migrations }: Definition, from: number, old: unknown): unknown {
  const migration = migrations?.[from];
  if (!migration) throw incompatible(`the stored state is invalid: it has version ${from}, and this worker has no migration to version ${version}`);
  let migrated: unknown;
  try {
    migrated = layoutOf(schema).restore(migration(old as never));
  } catch (cause) {
    throw incompatible(`the migration from version ${from} failed`, { cause });
  }
  const reject = (issues: string) => incompatible(`the migration from version ${from} returned an invalid state: ${issues}`);
  return andThen(validateWhole(schema, migrated, reject), (valid) => {
    for (const path of droppedFields(migrated, valid)) {
      const name = newName(schema, migrated, valid, path);
      if (name) throw reject(at(path, `the schema lacks this field, and ${name} is not set: return the value under its new name, or leave it out`));
    }
    return valid;
  });
}

/** A dropped field looks renamed if it would fit another one, which the migration has not set. Otherwise it is a leftover of `...old`. */
function newName(schema: Schema, migrated: unknown, valid: unknown, path: Path): string | undefined {
  const layout = layoutOf(schema);
  const parent = path.slice(0, -1);
  const [given, kept] = [migrated, valid].map((state) => parent.reduce(partOf, state) as Fields);
  const value = path.reduce(partOf, migrated);
  return layout
    .typesAt(migrated, parent)
    .flatMap(({ properties = {} }) => Object.keys(properties))
    .filter((name) => !Object.hasOwn(given, name) && difference(value, kept[name]))
    .find((name) => layout.typesAt(migrated, [...parent, name]).some((type) => admits(type, value)));
}
