// Collects the JSON Schemas of one service, and their named definitions.

import type { Schema } from "./schema.js";
import { zodOptions } from "./zod-overrides.js";

export type JsonSchema = Record<string, any>;

const PREFIX = "#/$defs/";
/** The keywords whose value is a schema or a list of schemas, and those whose value is a map of schemas. */
const NESTED = ["items", "prefixItems", "additionalProperties", "propertyNames", "anyOf", "oneOf", "allOf", "not"];
const NAMED = ["properties", "patternProperties"];

export class Definitions {
  readonly all: Record<string, JsonSchema> = Object.create(null);

  /** Returns the JSON Schema of what a schema accepts or produces. `hint` names its anonymous recursive types. */
  add(schema: Schema, side: "input" | "output", hint: string): JsonSchema {
    const { vendor, jsonSchema } = schema["~standard"];
    const document = jsonSchema[side]({ target: "draft-2020-12", libraryOptions: vendor === "zod" ? zodOptions(side) : undefined });
    const { $defs = {}, ...root } = document as JsonSchema;
    delete root.$schema;

    const local = Object.entries<JsonSchema>($defs).map(([key, body]) => {
      const name = /^(__schema)?\d+$/.test(key) ? `${hint}Part` : key.replace(/\W/g, "_");
      return { reference: PREFIX + key.replaceAll("~", "~0").replaceAll("/", "~1"), body, stem: name, name, number: 1 };
    });
    const isRecursive = JSON.stringify(document).includes('"$ref":"#"');
    if (isRecursive) local.push({ reference: "#", body: root, stem: hint, name: hint, number: 1 });

    const rename = (reference: string) => {
      const found = local.find((definition) => definition.reference === reference);
      if (!found) throw new TypeError(`the reference ${reference} is not in $defs`);
      return PREFIX + found.name;
    };
    // A name may be taken by another type, or by the other side of this one. Renaming it changes its users, too.
    for (;;) {
      const clash = local.find(({ name, body }, index) => {
        if (local.findIndex((other) => other.name === name) < index) return true;
        return name in this.all && JSON.stringify(this.all[name]) !== JSON.stringify(rewrite(body, rename));
      });
      if (!clash) break;
      clash.name = `${clash.stem}${++clash.number}`;
    }
    for (const { name, body } of local) this.all[name] = rewrite(body, rename);
    return isRecursive ? { $ref: rename("#") } : rewrite(root, rename);
  }

  resolve(schema: JsonSchema): JsonSchema {
    return schema.$ref ? this.resolve(this.all[schema.$ref.slice(PREFIX.length)]) : schema;
  }
}

function rewrite(schema: any, rename: (reference: string) => string): any {
  if (Array.isArray(schema)) return schema.map((item) => rewrite(item, rename));
  if (typeof schema !== "object" || schema === null) return schema;
  const copy: JsonSchema = { ...schema };
  if (copy.$ref) copy.$ref = rename(copy.$ref);
  for (const key of NESTED) if (key in copy) copy[key] = rewrite(copy[key], rename);
  for (const key of NAMED) {
    if (key in copy) copy[key] = Object.fromEntries(Object.entries(copy[key]).map(([name, item]) => [name, rewrite(item, rename)]));
  }
  // The host writes a bigint unless the range is safe.
  if ([copy.type].flat().includes("integer") && !/^u?int64$/.test(copy.format)) {
    copy.minimum = Math.max(copy.minimum ?? -Infinity, Math.floor(copy.exclusiveMinimum ?? -Infinity) + 1, Number.MIN_SAFE_INTEGER);
    copy.maximum = Math.min(copy.maximum ?? Infinity, Math.ceil(copy.exclusiveMaximum ?? Infinity) - 1, Number.MAX_SAFE_INTEGER);
  }
  return copy;
}
