// Describes the types of zod that JSON Schema lacks. This module does not import zod, which is optional.

import { Buffer } from "node:buffer";

interface Visit {
  zodSchema: { _zod: { def: { type: string; format?: string; catchall?: unknown; values?: unknown[] }; bag: { Class?: unknown } } };
  jsonSchema: Record<string, unknown>;
  path: (string | number)[];
}

/** The types that cannot be sent, with what to use instead. */
const ADVICE = new Map([
  ["date", "use z.iso.datetime()"],
  ["map", "use z.record()"],
  ["set", "use z.array()"],
  ["file", "use bytes()"],
  ["void", "omit it"],
  ["undefined", "omit it"],
  ["symbol", "use z.string()"],
  ["function", "use data"],
  ["transform", "only arguments may have one"],
]);

export function zodOptions(side: "input" | "output"): Record<string, unknown> {
  return { unrepresentable: "any", override: (visit: Visit) => override(visit, side) };
}

function override({ zodSchema, jsonSchema, path }: Visit, side: "input" | "output"): void {
  const { def, bag } = zodSchema._zod;
  const reject = (what: string, advice: string) => {
    const place = path.filter((part) => part !== "properties").join(".");
    throw new TypeError(`${what}${place && ` at ${place}`} cannot be sent: ${advice}`);
  };
  if (def.type === "bigint") {
    // Narrower bounds would make the host write a number.
    Object.assign(jsonSchema, def.format === "uint64" ? { type: "integer", format: "uint64", minimum: 0 } : { type: "integer", format: "int64" });
  } else if (def.type === "custom" && bag.Class) {
    if (bag.Class !== Uint8Array && bag.Class !== Buffer) reject("an instance of a class", "use z.object()");
    Object.assign(jsonSchema, { type: "string", contentEncoding: "base64" });
  } else if (def.type === "object" && !def.catchall) {
    // zod strips unknown fields, so a later version of the contract may add some.
    delete jsonSchema.additionalProperties;
  } else if (def.type === "string" && jsonSchema.contentEncoding === "base64") {
    // z.base64() is a string, and the host would pass bytes.
    delete jsonSchema.contentEncoding;
  } else if (def.type === "literal" && def.values?.some((value) => typeof value === "bigint")) {
    reject("a bigint literal", "use a number");
  } else if (ADVICE.has(def.type) && (def.type !== "transform" || side === "output")) {
    reject(`the type ${def.type}`, ADVICE.get(def.type)!);
  }
}
