// Tells whether an instance of a class keeps data outside of its public fields.
//
// JavaScript has no reflection for private fields, and a getter may have effects, such as loading a relation. So the
// source of a class selects the getters to try.

type Read = (this: object) => unknown;

interface Members {
  readonly isEmpty: boolean;
  /** Whether the class is, or extends, one of the engine, such as `Set` or `Error`. */
  readonly isBuiltIn: boolean;
  readonly hasPrivateState: boolean;
  /** `toJSON`, and the getters that show private state. */
  readonly views: readonly Read[];
}

/** A private field, a symbol's property, or an entry of a `WeakMap`, which compilers use for private fields. */
const READS_PRIVATE = /this\.#[\w$]+(?![\w$(])|this\[|get\w*\([^)]*this[,)]/i;
/** A getter that writes is a cache. */
const WRITES = /(?:this\.#[\w$]+|\])\s*(?:\?\?|\|\|)?=(?!=)|set\w*\([^)]*this,/i;

const NONE: Members = { isEmpty: true, isBuiltIn: false, hasPrivateState: false, views: [] };
const classes = new WeakMap<object, Members>();

/** Describes the methods and accessors that an object has from its classes. */
export function membersOf(value: object): Members {
  const prototype: object | null = Object.getPrototypeOf(value);
  if (!prototype || !Object.getPrototypeOf(prototype)) return NONE;
  let members = classes.get(prototype);
  if (!members) classes.set(prototype, (members = describe(prototype)));
  return members;
}

function describe(prototype: object): Members {
  const inherited = membersOf(prototype);
  const own = Object.entries(Object.getOwnPropertyDescriptors(prototype)).filter(([name]) => name !== "constructor");
  const sources = own.map(([, { get, value }]) => sourceOf(get ?? value));
  const views = own.flatMap(([name, { get, value }], index): Read[] => {
    if (name === "toJSON" && typeof value === "function") return [value];
    return get && READS_PRIVATE.test(sources[index]) && !WRITES.test(sources[index]) ? [get] : [];
  });
  return {
    isEmpty: inherited.isEmpty && own.length === 0,
    isBuiltIn: inherited.isBuiltIn || sources.some((source) => source.endsWith("{ [native code] }")),
    hasPrivateState: inherited.hasPrivateState || sources.some((source) => READS_PRIVATE.test(source)),
    views: [...views, ...inherited.views],
  };
}

function sourceOf(member: unknown): string {
  return typeof member === "function" ? Function.prototype.toString.call(member) : "";
}

/** Whether all of an instance's state is private, or it shows data that a copy of its public fields lacks. */
export function hidesData(instance: object): boolean {
  const { isEmpty, hasPrivateState, views } = membersOf(instance);
  if (isEmpty) return false;
  if (Object.keys(instance).length === 0) return hasPrivateState || Reflect.ownKeys(instance).length > 0;
  if (views.length === 0) return false;
  const fields = Object.entries(Object.getOwnPropertyDescriptors(instance)).filter(([, { enumerable }]) => enumerable);
  const copy: object = Object.create(Object.getPrototypeOf(instance), Object.fromEntries(fields));
  return views.some((view) => !yieldsData(view, copy) && yieldsData(view, instance));
}

function yieldsData(view: Read, self: object): boolean {
  try {
    const value = view.call(self);
    return value !== undefined && typeof value !== "function";
  } catch {
    // Reading a private field of an object that lacks it throws.
    return false;
  }
}
