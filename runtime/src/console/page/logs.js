// The logs page: searches and follows the recent log records of all nodes.

import { get } from "./ask.js";
import { fill, h, text } from "./dom.js";
import { Choice, names, search, word } from "./filters.js";
import { clock, printable, things } from "./format.js";
import { Rows } from "./steady.js";

/** @import { LogPage, LogRecord } from "./answers.d.ts" */
/** @import { Option } from "./filters.js" */
/** @import { Opened, Page } from "./main.js" */

/** Maximum records to show, and to fetch from each node per query. */
const SHOWN_MAX = 300;
/** The field that is shown as a block of its own. */
const STACK_TRACE = "exception.stacktrace";
/** @type {Option[]} */
const LEVELS = [["", "all levels"], ["debug", "debug and above"], ["info", "info and above"], ["warn", "warnings and errors"], ["error", "errors"]];
/** @type {Record<string, string>} */
const TONES = { warn: "warn", error: "bad" };

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function logsPage({ refresh: now }) {
  const wanted = search("Search for text", now);
  const service = new Choice("service", { "aria-label": "Service" }, now);
  const node = new Choice("node", { "aria-label": "Node" }, now);
  const level = new Choice("level", { "aria-label": "Level" }, now);
  level.offer(LEVELS);
  const trace = word("trace", { placeholder: "Trace id", "aria-label": "Trace id" }, now);
  const total = h("span", { class: "muted" });
  const gaps = h("div", { class: "muted" });
  const list = new Rows(h("ol", { class: "events logs" }), keyOf, line, () => {});
  const none = h("p", { class: "empty", hidden: true }, "No matching records.");
  const controls = h("div", { class: "controls" }, wanted, service.element, node.element, level.element, trace);
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Logs"), total), controls),
    h("section", { class: "panel", "aria-label": "Logs" }, list.parent, none), gaps);
  let found = new Found("");

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const filter = {
      text: wanted.value.trim() || null, service: service.value || null, node: node.value || null,
      level: level.value.toLowerCase() || "trace", trace: trace.value.trim().toLowerCase() || null, max: SHOWN_MAX,
    };
    if (found.choice !== JSON.stringify(filter)) found = new Found(JSON.stringify(filter));
    const query = { logs: { filter, after_of: Object.fromEntries(found.cursors) } };
    const [services, answers] = await Promise.all([get("services", "services", signal), get("everywhere", { everywhere: { query } }, signal)]);
    signal.throwIfAborted();
    const missing = [];
    for (const [name, answer] of Object.entries(answers)) {
      if (answer.logs) found.add(name, answer.logs);
      else missing.push(`No logs of ${name}: ${answer.failed?.detail ?? answer.unknown}`);
    }
    for (const name of found.withholding) missing.push(`${name} withholds records that may quote a restricted service. See --trace-causes.`);
    service.offer(names(services.map(({ name }) => name), "all services"));
    node.offer(names(Object.keys(answers), "all nodes"));
    list.show(found.records, found.choice);
    none.hidden = list.items.length > 0;
    text(total, `${things(found.total, "record")}${found.total > found.records.length ? `, the newest ${found.records.length} are shown` : ""}`);
    if (gaps.textContent !== missing.join("")) fill(gaps, missing.map((why) => h("p", {}, why)));
  };
  return { title: "Logs", element, refresh };
}

/** The records that match one choice of filters. */
class Found {
  /** Newest first. @type {LogRecord[]} */
  records = [];
  /** The number of matching records, including those that are not shown. */
  total = 0;
  /** Where the next query continues, by node name. @type {Map<string, number>} */
  cursors = new Map();
  /** @type {Set<string>} */
  withholding = new Set();

  /** @param {string} choice */
  constructor(choice) {
    this.choice = choice;
  }

  /**
   * @param {string} node
   * @param {LogPage} page
   */
  add(node, page) {
    this.cursors.set(node, page.cursor);
    if (page.has_withheld) this.withholding.add(node);
    // A node is listed under another name when a second one has its name, and then repeats its records.
    const known = new Set(this.records.map(keyOf));
    const added = page.records.filter((record) => !known.has(keyOf(record)));
    this.total += added.length + page.omitted;
    this.records = [...this.records, ...added].sort((one, other) => other.unix_us - one.unix_us || other.seq - one.seq).slice(0, SHOWN_MAX);
  }
}

/** @param {LogRecord} record */
function keyOf(record) {
  return `${record.node} ${record.seq}`;
}

/** @param {LogRecord} record */
function line(record) {
  const { [STACK_TRACE]: stack, ...fields } = record.fields;
  const source = record.service ? [record.service, record.method].filter(Boolean).join("/") : record.target;
  const values = Object.entries(fields).map(([name, value]) => h("span", {}, " ", h("span", { class: "muted" }, printable(`${name}=`)), printable(String(value))));
  return h("li", {}, h("span", { class: "muted" }, clock(record.unix_us / 1000)),
    h("a", { href: `#/node/${encodeURIComponent(record.node)}` }, record.node),
    h("span", {}, h("span", { class: `chip ${TONES[record.level] ?? ""}` }, record.level)),
    h("span", { class: "source muted", title: record.target }, source),
    h("span", { class: "what" }, printable(record.message), values,
      stack ? h("details", {}, h("summary", {}, "Stack trace"), h("pre", {}, printable(String(stack)))) : null),
    record.trace ? h("a", { href: `#/trace/${encodeURIComponent(record.trace)}`, title: record.trace }, `trace ${record.trace.slice(0, 8)}`) : null);
}
