// The traces page: the calls that nodes have retained, such as failed or slow calls.

import { filter } from "./address.js";
import { get, traces } from "./ask.js";
import { h, text } from "./dom.js";
import { Choice, moment, names, number, word } from "./filters.js";
import { brief, clock, few, things, words } from "./format.js";
import { omission } from "./incidents.js";
import { Table } from "./table.js";

/** @import { TraceFilter, TraceRow } from "./answers.d.ts" */
/** @import { Option } from "./filters.js" */
/** @import { Opened, Page } from "./main.js" */

/** @type {Option[]} */
const OUTCOMES = [
  ["", "failed and slow calls"], ["failed", "failed calls"], ["service_error", "errors of services"], ["mesh_failure", "failures of the mesh"],
  ["ok", "successful calls"], ["any", "all calls"],
];
/** Maximum characters of a key or an error in the table. The trace's page shows all. */
const BRIEF_MAX = 120;

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function tracesPage({ argument, refresh: now }) {
  if (argument) location.replace(`#/traces?service=${encodeURIComponent(argument)}`);
  const service = new Choice("service", { id: "trace-service" }, now);
  const outcome = new Choice("outcome", { id: "trace-outcome" }, now);
  outcome.offer(OUTCOMES);
  const any = { placeholder: "any" };
  const duration = { ...any, min: "0", step: "10" };
  /** @type {[string, Element][]} */
  const fields = [
    ["Show", outcome.element], ["Service", service.element], ["Method", word("method", any, now)], ["Key", word("key", any, now)],
    ["Error text", word("text", any, now)], ["Trace id", word("trace", any, now)],
    ["At least, ms", number("min_ms", duration, now)], ["At most, ms", number("max_ms", duration, now)],
    ["From", moment("from", now)], ["To", moment("to", now)],
  ];
  const table = traceTable();
  const total = h("span", { class: "muted" });
  const element = h("div", { class: "page" }, h("div", {}, h("h1", {}, "Traces"), total),
    h("div", { class: "search", role: "search" }, fields.map(([label, field]) => h("label", {}, h("span", {}, label), field))),
    h("section", { class: "panel", "aria-label": "Traces" }, table.element));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const wanted = searched();
    const [services, listed] = await Promise.all([get("services", "services", signal), traces(wanted, signal)]);
    service.offer(names(services.map((service) => service.name), "all services"));
    const notes = [things(listed.traces.length, "trace"), listed.has_more && "the latest of each node", omission(listed)];
    text(total, notes.filter(Boolean).join(", "));
    table.empty = wanted.is_notable ? "No failed or slow call matches. Choose “all calls” to search the others." : "No such call is kept.";
    table.show(listed.traces, JSON.stringify(wanted));
  };
  return { title: "Traces", element, refresh };
}

/**
 * The filter in the URL. A trace id or a longest duration also finds fast calls that succeeded.
 * @returns {TraceFilter}
 */
function searched() {
  const given = (/** @type {string} */ name) => filter(name) || null;
  const amount = (/** @type {string} */ name, unit = 1) => {
    const value = Math.round(Number(filter(name) || NaN) * unit);
    return Number.isSafeInteger(value) && value >= 0 ? value : null;
  };
  const outcome = given("outcome");
  return {
    trace: given("trace")?.toLowerCase() ?? null, service: given("service"), method: given("method"), key: given("key"), text: given("text"),
    outcome: outcome === "any" ? null : outcome, min_ms: amount("min_ms") ?? 0, max_ms: amount("max_ms"),
    from_unix_us: amount("from", 1000), to_unix_us: amount("to", 1000), is_notable: !outcome && !given("trace") && !given("max_ms"),
  };
}

/** The table of traces: failed calls first, then the newest. */
export function traceTable() {
  return new Table("Traces", [
    { label: "Method", cell: (trace) => `${trace.service}/${trace.method}` },
    { label: "Outcome", value: (trace) => Number(trace.status !== "ok"), cell: outcomeOf },
    { label: "Took", value: (trace) => trace.duration_us, cell: (trace) => trace.duration_text, number: true },
    { label: "When", value: (trace) => trace.unix_us, cell: (trace) => [clock(trace.unix_us / 1000), "muted"], number: true },
    { label: "Nodes", value: (trace) => trace.nodes.length, cell: (trace) => [few(trace.nodes, 3), "muted unbroken"] },
    { label: "Key", cell: (trace) => [brief(trace.key ?? "", BRIEF_MAX), "own-text"] },
    { label: "Cause", cell: (trace) => [brief(causeOf(trace), BRIEF_MAX), "own-text wide"] },
  ], { key: (/** @type {TraceRow} */ trace) => trace.trace, sort: [[1, true], [3, true]], open: (trace) => `#/trace/${trace.trace}` });
}

/** @param {TraceRow} trace */
function causeOf({ code, detail }) {
  return code && !detail.startsWith(code) ? [code, detail].filter(Boolean).join(": ") : detail;
}

/**
 * @param {TraceRow} trace
 * @returns {[string, string]}
 */
function outcomeOf(trace) {
  if (trace.status === "ok") return ["ok", "good"];
  const known = trace.outcome ? `, ${words(trace.outcome)}` : "";
  return [words(trace.status) + known, "bad"];
}
