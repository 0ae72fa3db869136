// The types that a schema declares for the parts of a value, as the host sees them.

import { Definitions, type JsonSchema } from "./definitions.js";
import type { Path } from "./paths.js";
import type { Schema } from "./schema.js";
import { hasFields, partOf } from "./values.js";

export class Layout {
  readonly #definitions = new Definitions();
  readonly #root: JsonSchema[];

  constructor(schema: Schema) {
    this.#root = this.#variants(this.#definitions.add(schema, "input", "State"));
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
    required.every((name: string) => {
      const tag: unknown = properties[name]?.const;
      return tag === undefined ? Object.hasOwn(value, name) : value[name] === tag;
    }),
  );
}

function partType(type: JsonSchema, key: PropertyKey): JsonSchema | boolean {
  const declared = typeof key === "number" ? (type.prefixItems?.[key] ?? type.items) : (partOf(type.properties, key) ?? type.additionalProperties);
  return declared ?? type.type === undefined;
}
