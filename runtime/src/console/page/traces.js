// The traces page: the calls that nodes have retained, such as failed or slow calls.

import { get, traces } from "./ask.js";
import { h, text } from "./dom.js";
import { Choice, names, number } from "./filters.js";
import { clock, things, words } from "./format.js";
import { Table } from "./table.js";

/** @import { TraceRow } from "./answers.d.ts" */
/** @import { Option } from "./filters.js" */
/** @import { Opened, Page } from "./main.js" */

/** @type {Option[]} */
const OUTCOMES = [
  ["", "failed and slow calls"], ["failed", "failed calls"], ["service_error", "errors of services"], ["ok", "successful calls"], ["any", "all calls"],
];

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function tracesPage({ argument, refresh: now }) {
  if (argument) location.replace(`#/traces?service=${encodeURIComponent(argument)}`);
  const service = new Choice("service", { id: "trace-service" }, now);
  const outcome = new Choice("outcome", { id: "trace-outcome" }, now);
  outcome.offer(OUTCOMES);
  const least = number("least", { id: "trace-least", min: "0", step: "10", placeholder: "any" }, now);
  const table = traceTable();
  const total = h("span", { class: "muted" });
  const controls = h("div", { class: "controls" }, h("label", {}, "Show", outcome.element), h("label", {}, "Service", service.element),
    h("label", {}, "At least", least, "ms"));
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Traces"), total), controls),
    h("section", { class: "panel", "aria-label": "Traces" }, table.element));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const ended = ["", "any"].includes(outcome.value) ? null : outcome.value;
    const filter = {
      service: service.value || null, outcome: ended, min_ms: Math.max(0, Math.round(Number(least.value))), is_notable: !outcome.value,
    };
    const [services, listed] = await Promise.all([get("services", "services", signal), traces(filter, signal)]);
    service.offer(names(services.map((service) => service.name), "all services"));
    text(total, `${things(listed.traces.length, "call")}${listed.has_more ? ", the latest of each node" : ""}`);
    table.empty = outcome.value === "" ? "No failed or slow call is kept." : "No such call is kept.";
    table.show(listed.traces, JSON.stringify(filter));
  };
  return { title: "Traces", element, refresh };
}

/** The table of traces: failed calls first, then the newest. */
export function traceTable() {
  return new Table("Traces", [
    { label: "Method", cell: (trace) => `${trace.service}/${trace.method}` },
    { label: "Outcome", value: gravity, cell: outcomeOf },
    { label: "Took", value: (trace) => trace.duration_us, cell: (trace) => trace.duration_text, number: true },
    { label: "When", value: (trace) => trace.unix_us, cell: (trace) => [clock(trace.unix_us / 1000), "muted"], number: true },
    { label: "Nodes", value: (trace) => trace.nodes.length, cell: (trace) => [trace.nodes.join(", "), "muted"] },
    { label: "Detail", cell: (trace) => [trace.detail, "muted"] },
  ], { key: (/** @type {TraceRow} */ trace) => trace.trace, sort: [[1, true], [3, true]], open: (trace) => `#/trace/${trace.trace}` });
}

/** @param {TraceRow} trace */
function gravity({ status }) {
  return status === "ok" ? 0 : status === "service_error" ? 1 : 2;
}

/**
 * @param {TraceRow} trace
 * @returns {[string, string]}
 */
function outcomeOf(trace) {
  if (trace.status === "ok") return ["ok", "good"];
  const known = trace.outcome ? `, ${words(trace.outcome)}` : "";
  return [words(trace.status) + known, gravity(trace) === 1 ? "warn" : "bad"];
}
