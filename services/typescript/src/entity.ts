// The base class of durable entities.

import { checkKeys } from "./options.js";
import type { Input, Output, Schema } from "./schema.js";

/** Times of the calendar. */
export interface Schedule {
  /** A cron expression, such as `0 9 * * MON`. */
  cron: string;
  /** A time zone, such as `Europe/Berlin`. The default is UTC. */
  zone?: string;
}

export interface EntityOptions<S extends Schema, R extends string> {
  /** The state of a new entity. The default is `{}`, which the schema completes with its defaults. */
  initial?: () => Input<S>;
  /** The version of the state's schema. The default is 1. */
  version?: number;
  /** For each older version, a function that returns the state in the current one. */
  migrations?: Readonly<Record<number, (old: never) => Input<S>>>;
  /** The methods that `remind` may name. Each gets the part of the reminder's name after a `/`. */
  reminders?: readonly R[];
  /** The methods that run at times of the calendar, in each entity. */
  schedules?: { readonly [Method in R]?: Schedule };
  /** For each index of `find`, the path of its field in the state, such as `address.city`. It may pass through arrays. */
  indexes?: Readonly<Record<string, string>>;
}

export interface Definition<R extends string = string> extends EntityOptions<Schema, R> {
  schema: Schema;
  version: number;
}

export interface EntityClass<State, R extends string> {
  new (state: State): {
    /** The durable state. A method without `reads` commits it when it returns, or throws a `StatusError`. */
    state: State;
  };
  readonly entityDefinition: Definition<R>;
}

/** Returns the base class of an entity. Each call gets a new instance, so only `state` lasts. */
export function Entity<S extends Schema, const R extends string = never, Scheduled extends string = never>(
  schema: S,
  options: Omit<EntityOptions<S, R>, "schedules"> & { schedules?: Readonly<Record<Scheduled, Schedule>> } = {},
): EntityClass<Output<S>, R | Scheduled> {
  if (!schema?.["~standard"]?.jsonSchema) throw new TypeError("the state's schema must implement Standard JSON Schema");
  const { version = 1, migrations = {} } = options;
  if (!Number.isInteger(version) || version < 1) throw new TypeError("version must be a positive integer");
  for (const from of Object.keys(migrations).map(Number)) {
    if (!(from < version)) throw new TypeError(`the migration from ${from} is not from a version before ${version}`);
  }
  for (const [name, path] of Object.entries(options.indexes ?? {})) {
    if (typeof path !== "string" || Array.isArray(options.indexes)) {
      throw new TypeError(`the index ${name} needs a name and the path of a field, as in indexes: { city: "address.city" }`);
    }
  }
  for (const [name, schedule] of Object.entries<Schedule>(options.schedules ?? {})) checkSchedule(name, schedule);
  return class {
    static readonly entityDefinition = { ...options, schema, version } as Definition<R | Scheduled>;

    constructor(public state: Output<S>) {}
  };
}

/** The node checks the expression and the zone. `more` lists further keys that the schedule may have. */
export function checkSchedule(name: string, schedule: Schedule, more: readonly string[] = []): void {
  if (typeof schedule?.cron !== "string") throw new TypeError(`the schedule ${name} needs its times, as in { cron: "0 9 * * MON" }`);
  checkKeys(schedule, ["cron", "zone", ...more]);
}
