// Formats counts, dates and states. Rates, percentages and durations are formatted by the node.

const NONE = "–";

/** @param {number} value */
export function count(value) {
  return value.toLocaleString("en-US");
}

/**
 * A number as formatted by the node, or a dash if there is none.
 * @param {string | null | undefined} text
 */
export function orNone(text) {
  return text ?? NONE;
}

/**
 * A rate as formatted by the node, with its unit.
 * @param {string | null | undefined} text
 */
export function perSecond(text) {
  return text === null || text === undefined ? NONE : `${text}/s`;
}

/**
 * The time of day, with milliseconds.
 * @param {number} unixMs
 */
export function clock(unixMs) {
  const date = new Date(unixMs);
  const two = (/** @type {number} */ value) => String(value).padStart(2, "0");
  const ms = String(date.getMilliseconds()).padStart(3, "0");
  return `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}.${ms}`;
}

/** @param {number} unixSecs */
export function day(unixSecs) {
  return new Date(unixSecs * 1000).toISOString().slice(0, 10);
}

/**
 * The path of a session, and why it does not use a better path.
 * @param {{ path: string, blocked?: Record<string, string> }} session
 */
export function pathOf({ path, blocked }) {
  return [path, ...Object.values(blocked ?? {})].join("; not by ");
}

/**
 * A count with its noun: `1 node`, `2 nodes`.
 * @param {number} number
 * @param {string} name
 */
export function things(number, name) {
  return `${count(number)} ${name}${number === 1 ? "" : "s"}`;
}

/**
 * The first few names of a list, and how many more there are.
 * @param {string[]} names
 */
export function few(names, most = 4) {
  if (names.length === 0) return "none";
  if (names.length <= most) return names.join(", ");
  return `${names.slice(0, most - 1).join(", ")} and ${names.length - most + 1} more`;
}

/** @type {Record<string, string>} */
const TONES = {
  ready: "good", running: "good", starting: "info", "warming up": "info", draining: "warn", restarting: "warn", dialling: "warn",
  gone: "bad", failed: "bad",
};

/**
 * The colour of a node's or an actor's state. Details after a comma or a colon do not count.
 * @param {string} state
 */
export function tone(state) {
  return TONES[state.replace(/[,:].*/u, "")] ?? "faint";
}

/**
 * The colour of an event.
 * @param {{ severity: string }} event
 */
export function severityTone({ severity }) {
  if (severity === "error") return "bad";
  return severity === "warning" ? "warn" : "";
}

/**
 * A user's text with escapes for the characters that are invisible or reverse the text around them. Tabs
 * and line breaks stay.
 * @param {string} text
 */
export function printable(text) {
  return text.replace(/(?![\t\n])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, (letter) => `\\u{${letter.codePointAt(0)?.toString(16)}}`);
}

/**
 * The start of a user's text: at most `most` characters of its first line.
 * @param {string} text
 * @param {number} most
 */
export function brief(text, most) {
  const letters = [...printable(text.split("\n")[0])];
  return letters.length > most ? `${letters.slice(0, most).join("")}…` : letters.join("");
}

/**
 * A name from the control API in plain words: `session_down`, `NotExecuted`.
 * @param {string} name
 */
export function words(name) {
  return name.replaceAll("_", " ").replace(/([a-z])([A-Z])/g, "$1 $2").toLowerCase();
}
