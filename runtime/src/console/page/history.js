// The history of one service: charts of its calls and its backlog, the changes that it saw, and its busiest keys.

import { backlogBars, callBars, tracesAddress } from "./bars.js";
import { Chart, markTone, second } from "./chart.js";
import { h, Keyed, panel, state, text } from "./dom.js";
import { Choice, names } from "./filters.js";
import { count, printable } from "./format.js";
import { Fetcher, omission } from "./incidents.js";
import { Table } from "./table.js";

/** @import { BusyKey, History, Mark } from "./histories.d.ts" */

/** The latest marks are listed. All are drawn. */
const MARKS_LISTED = 8;

export class ServiceHistory {
  #fetcher = new Fetcher();
  #charts = {
    calls: new Chart("Calls", "info"), failed: new Chart("Failed", "bad"),
    latency: new Chart("Latency, p50 and p99", "info"), backlog: new Chart("Backlog", "warn"),
  };
  #note = h("p", { class: "muted" });
  /** @type {History | null} */
  #history = null;

  /**
   * @param {string} service
   * @param {() => void} refresh
   */
  constructor(service, refresh) {
    this.service = service;
    this.method = new Choice("method", { "aria-label": "Method of the charts" }, () => this.#show());
    this.queue = new Choice("queue", { "aria-label": "Queue of the backlog", hidden: true }, () => this.#show());
    this.range = new Choice("range", { "aria-label": "Time range" }, refresh);
    this.range.offer([["", "last hour"], ["10m", "last 10 minutes"]]);
    const marks = h("ul", { class: "marks", "aria-label": "Changes" });
    /** @type {Keyed<Mark, HTMLLIElement>} */
    this.marks = new Keyed(marks, (mark) => `${mark.text} ${second(mark.unix_ms)}`, markItem, () => {});
    this.keys = keyTable();
    this.keysPanel = panel("Busiest keys", "estimated from a sample", this.keys.element);
    this.keysPanel.hidden = true;
    const controls = h("div", { class: "controls" }, this.method.element, this.queue.element, this.range.element);
    const charts = h("div", { class: "charts" }, Object.values(this.#charts).map((chart) => chart.element));
    this.elements = [panel("History", controls, h("div", { class: "panel-body history" }, charts, marks, this.#note)), this.keysPanel];
  }

  /** @param {AbortSignal} signal */
  async refresh(signal) {
    const range = this.range.value === "10m" ? { since_s: 600, step_s: 10 } : { since_s: 3600, step_s: 30 };
    const fetched = await this.#fetcher.next({ service: this.service, ...range }, signal);
    if (!fetched) return;
    this.#history = fetched;
    this.#show();
  }

  #show() {
    const history = this.#history;
    if (!history) return;
    const queues = history.backlogs.map((row) => row.queue).filter(Boolean);
    this.method.offer(names(history.rows.map((row) => row.name), "all methods"));
    this.queue.offer(names(queues, "queued calls"));
    this.queue.element.hidden = queues.length === 0 && !this.queue.value;
    const method = this.method.value;
    const row = method ? history.rows.find(({ name }) => name === method) : history.total;
    const bars = callBars(history, row?.points ?? [], { service: this.service, method });
    const backlog = history.backlogs.find(({ queue }) => queue === this.queue.value);
    this.#charts.calls.show(history, bars.calls);
    this.#charts.failed.show(history, bars.failed);
    this.#charts.latency.show(history, bars.latency);
    this.#charts.backlog.show(history, backlog ? backlogBars(history, backlog) : []);
    this.marks.show(history.marks.slice(-MARKS_LISTED));
    this.keys.show(history.keys);
    this.keysPanel.hidden = history.keys.length === 0;
    const totals = `${count(row?.sum.calls ?? 0)} calls, ${count(row?.sum.failed ?? 0)} failed. A bar opens its traces.`;
    text(this.#note, [totals, omission(history)].filter(Boolean).join(" Shown "));
  }
}

/** @param {Mark} mark */
function markItem(mark) {
  return h("li", {}, state(second(mark.unix_ms), markTone(mark)), h("span", {}, printable(mark.text)));
}

function keyTable() {
  const hot = (/** @type {BusyKey} */ { hot_from_unix_ms: from, hot_to_unix_ms: to }) => (from && to ? `${second(from)} – ${second(to)}` : "–");
  return new Table("Busiest keys", [
    { label: "Key", cell: (row) => printable(row.key ?? "withheld, see --trace-causes") },
    { label: "Calls", value: (row) => row.calls, cell: (row) => count(row.calls), number: true },
    { label: "Longest wait", value: (row) => row.wait_ms, cell: (row) => [row.wait_ms > 0 ? row.wait_text : "–", row.hot_to_unix_ms ? "warn" : null], number: true },
    { label: "Hot", value: (row) => row.hot_to_unix_ms, cell: (row) => [hot(row), "muted"] },
  ], {
    key: (/** @type {BusyKey} */ row) => row.key ?? "", sort: [], shown: 5,
    open: ({ service, key }) => tracesAddress({ service, key: key ?? "", outcome: "any" }),
  });
}
