// The place of a part in a value.

export type Path = readonly PropertyKey[];

/** Maximum keys in a message. The path of a cycle has many more. */
const KEYS_MAX = 16;

/** Prefixes a message with its place, as in `lines[0].sku: …`. */
export function at(path: Path, message: string): string {
  const keys = path.slice(0, KEYS_MAX).map((key) => (typeof key === "number" ? `[${key}]` : `.${String(key)}`));
  const place = keys.join("").replace(/^\./, "") + (path.length > KEYS_MAX ? "…" : "");
  return place ? `${place}: ${message}` : message;
}
