// Converts a stored state of an older version.

import type { Definition } from "./entity.js";
import { Fault } from "./invocation.js";
import { admits, layoutOf } from "./layout.js";
import { at, type Path } from "./paths.js";
import { type Output, type Reject, type Schema, validate } from "./schema.js";
import { validateWhole } from "./stability.js";
import { difference, droppedFields, partOf } from "./values.js";

type Migration = (old: never) => unknown;

/** Maximum fields of one migration that get a warning. */
const WARNINGS_MAX = 16;
const DROPPED = "the new schema lacks this field: return the value under its new name, or leave it out";

const oldSchemas = new WeakMap<Migration, Schema>();
const warnedFields = new WeakMap<Migration, Set<PropertyKey>>();

const incompatible = (message: string, options?: ErrorOptions) => new Fault("not_executed", "incompatible", message, options);

/** Declares a migration with the schema of its version. It gets the state in that type, and may return no field that the new schema lacks. */
export function migration<S extends Schema, State>(schema: S, convert: (old: Output<S>) => State): (old: never) => State {
  if (!schema?.["~standard"]?.jsonSchema) throw new TypeError("the old state's schema must implement Standard JSON Schema");
  if (typeof convert !== "function") throw new TypeError("pass the old schema and a function, as in migration(Old, (old) => …)");
  // A schema that cannot be stored fails now, and not when an old entity is called.
  layoutOf(schema);
  const declared: (old: never) => State = (old) => convert(old);
  oldSchemas.set(declared, schema);
  return declared;
}

/** Resolves to the valid state in the current version. */
export async function migrate({ schema, version, migrations }: Definition, from: number, old: unknown): Promise<unknown> {
  const convert = migrations?.[from];
  if (!convert) throw incompatible(`the stored state is invalid: it has version ${from}, and this worker has no migration to version ${version}`);
  const run = new Run(schema, from, convert);
  const oldSchema = oldSchemas.get(convert);
  return oldSchema ? run.withSchema(oldSchema, old) : run.withoutSchema(old);
}

class Run {
  readonly #reject: Reject = (issues) => incompatible(`the migration from version ${this.from} returned an invalid state: ${issues}`);

  constructor(
    private readonly schema: Schema,
    private readonly from: number,
    private readonly convert: Migration,
  ) {}

  async withSchema(oldSchema: Schema, stored: unknown): Promise<unknown> {
    const unreadable = (issues: string) => incompatible(`the stored state does not fit the schema of the migration from version ${this.from}: ${issues}`);
    const migrated = await this.#call(await validateWhole(oldSchema, layoutOf(oldSchema).restore(stored), unreadable));
    const state = await validateWhole(this.schema, migrated, this.#reject);
    const [dropped] = droppedFields(migrated, state);
    if (dropped) throw this.#reject(at(dropped, DROPPED));
    return state;
  }

  /**
   * The host passes a small `bigint` of an older version as a number. The current schema suggests where, but the field
   * may have been a number then. So its types apply only if the migration fails on the state as it is.
   */
  async withoutSchema(stored: unknown): Promise<unknown> {
    const layout = layoutOf(this.schema);
    const typed = layout.restore(stored);
    const migrated = difference(stored, typed) ? await this.#callUntyped(stored).catch(() => this.#call(typed)) : await this.#call(stored);
    const restored = layout.restore(migrated);
    const state = await validateWhole(this.schema, restored, this.#reject);
    // A field that the schema lacks may be a forgotten rename, or a leftover of `...old` that is meant to go.
    for (const path of droppedFields(restored, state)) {
      const name = this.#forgottenName(path, stored, restored, state);
      if (name !== undefined) throw this.#reject(at(path, `${DROPPED}; \`${name}\` has got no value`));
      this.#warn(path);
    }
    return state;
  }

  /** Returns a field beside the dropped one that could hold its value, unless the migration has filled such a field. */
  #forgottenName(dropped: Path, stored: unknown, migrated: unknown, state: unknown): string | undefined {
    const layout = layoutOf(this.schema);
    const path = dropped.slice(0, -1);
    const [before, returned, after] = [stored, migrated, state].map((whole) => path.reduce(partOf, whole));
    const value = partOf(returned, dropped.at(-1)!);
    const types = layout.typesAt(state, path);
    const candidates = types
      .flatMap(({ properties = {} }) => Object.keys(properties))
      .filter((name) => partOf(before, name) === undefined && layout.partTypes(types, name).some((type) => admits(type, value)));
    if (candidates.some((name) => partOf(returned, name) !== undefined)) return undefined;
    return candidates.find((name) => difference(value, partOf(after, name)));
  }

  async #callUntyped(stored: unknown): Promise<unknown> {
    const migrated = await this.#call(stored);
    await validate(this.schema, migrated, this.#reject);
    return migrated;
  }

  async #call(old: unknown): Promise<unknown> {
    try {
      return await this.convert(old as never);
    } catch (cause) {
      const lacksTypes = !oldSchemas.has(this.convert) && /BigInt/.test(String(cause));
      const remedy = lacksTypes ? ": it mixes a number and a bigint; declare the old types with migration(OldSchema, (old) => …)" : "";
      throw incompatible(`the migration from version ${this.from} failed${remedy}`, { cause });
    }
  }

  #warn(path: Path): void {
    const fields = warnedFields.get(this.convert) ?? new Set();
    if (fields.has(path.at(-1)!) || fields.size === WARNINGS_MAX) return;
    warnedFields.set(this.convert, fields.add(path.at(-1)!));
    console.warn(`qmesh: the migration from version ${this.from} drops a value: ${at(path, DROPPED)}`);
  }
}
