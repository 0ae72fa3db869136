// The types that a schema declares for the parts of a value, as the host sees them.

import { Buffer } from "node:buffer";

import { Definitions, type JsonSchema } from "./definitions.js";
import type { Path } from "./paths.js";
import type { Schema } from "./schema.js";
import { hasFields, mapLeaves, partOf } from "./values.js";

export type Side = "input" | "output";

const layouts = { input: new WeakMap<Schema, Layout>(), output: new WeakMap<Schema, Layout>() };

/** Throws if that side of the schema has no description. */
export function layoutOf(schema: Schema, side: Side = "input"): Layout {
  let layout = layouts[side].get(schema);
  if (!layout) layouts[side].set(schema, (layout = new Layout(schema, side)));
  return layout;
}

class Layout {
  readonly #definitions = new Definitions();
  readonly #root: JsonSchema[];
  /** Whether some type has a form that `restore` may have to mend. */
  readonly #needsTypes: boolean;

  constructor(schema: Schema, side: Side) {
    this.#root = this.#variants(this.#definitions.add(schema, side, "Value"));
    this.#needsTypes = /"format":"u?int64"|"contentEncoding"/.test(JSON.stringify([this.#root, this.#definitions.all]));
  }

  /** Returns the types that may apply at a path of a value. There are several in a union. */
  typesAt(value: unknown, path: Path): JsonSchema[] {
    let types = this.#root;
    for (const key of path) {
      types = matching(types, value).flatMap((type) => this.#variants(partType(type, key)));
      value = partOf(value, key);
    }
    return matching(types, value);
  }

  /** Returns the forms in which the host may pass the integer at a path. */
  integerFormsAt(value: unknown, path: Path): Set<"bigint" | "number"> {
    const types = this.typesAt(value, path).filter((type) => admits(type, 0));
    return new Set(types.map(({ format }) => (/^u?int64$/.test(format) ? "bigint" : "number")));
  }

  /**
   * Where the host knows no type, as in an older version or a loose object, it passes a small `bigint` as a number,
   * and empty bytes as an array. This restores both.
   */
  restore(value: unknown): unknown {
    if (!this.#needsTypes) return value;
    return mapLeaves(value, (leaf, path) => {
      if (Array.isArray(leaf)) return this.#isBytesAt(value, path) ? Buffer.alloc(0) : leaf;
      if (!Number.isSafeInteger(leaf)) return leaf;
      const forms = this.integerFormsAt(value, path);
      return forms.has("bigint") && !forms.has("number") ? BigInt(leaf as number) : leaf;
    });
  }

  #isBytesAt(value: unknown, path: Path): boolean {
    const types = this.typesAt(value, path);
    return types.some(({ contentEncoding }) => contentEncoding === "base64") && !types.some((type) => admits(type, []));
  }

  #variants(declared: JsonSchema | boolean): JsonSchema[] {
    if (typeof declared === "boolean") return declared ? [{}] : [];
    const type = this.#definitions.resolve(declared);
    const variants: JsonSchema[] | undefined = type.anyOf ?? type.oneOf ?? type.allOf;
    return variants ? variants.flatMap((variant) => this.#variants(variant)) : [type];
  }
}

/** Whether a type has the value's kind. Bounds and parts are not checked. */
export function admits({ type }: JsonSchema, value: unknown): boolean {
  return type === undefined || [type].flat().some((name) => namesOf(value).includes(name));
}

function namesOf(value: unknown): string[] {
  if (typeof value === "number" || typeof value === "bigint") return ["integer", "number"];
  if (value === null) return ["null"];
  if (Array.isArray(value)) return ["array"];
  if (hasFields(value)) return ["object"];
  return typeof value === "boolean" ? ["boolean"] : ["string"];
}

/** Drops the variants of a union that have another tag than an object, or require a field that it lacks. */
function matching(types: JsonSchema[], value: unknown): JsonSchema[] {
  if (types.length === 1 || !hasFields(value)) return types;
  return types.filter(({ properties = {}, required = [] }) =>
    Object.entries<JsonSchema>(properties).every(([name, field]) => {
      const part = partOf(value, name);
      if (part === undefined) return !required.includes(name);
      const tags: unknown[] | undefined = field.const === undefined ? field.enum : [field.const];
      return !tags || tags.includes(part);
    }),
  );
}

function partType(type: JsonSchema, key: PropertyKey): JsonSchema | boolean {
  const declared = typeof key === "number" ? (type.prefixItems?.[key] ?? type.items) : fieldType(type, String(key));
  return declared ?? type.type === undefined;
}

function fieldType({ properties, patternProperties = {}, additionalProperties }: JsonSchema, name: string): unknown {
  const patterned = Object.entries(patternProperties).find(([pattern]) => new RegExp(pattern).test(name));
  return partOf(properties, name) ?? patterned?.[1] ?? additionalProperties;
}
