// The overview of the last hour: the calls of the mesh, and what went wrong, with links to the causes.

import { history } from "./ask.js";
import { callBars, tracesAddress } from "./bars.js";
import { Chart, second } from "./chart.js";
import { cached, h, panel, text } from "./dom.js";
import { few, printable } from "./format.js";
import { Table } from "./table.js";

/** @import { History, Incident } from "./histories.d.ts" */
/** @typedef {Incident & { links: Link[] }} Linked */
/** @typedef {[label: string, href: string]} Link */

/** The history changes slowly, and every node has to answer for it. */
const REFRESH_MS = 3000;
/** How far traces are searched around an incident. A call may start long before it fails. */
const MARGIN_MS = 60_000;
/** @type {Record<string, [label: string, tone: string]>} */
const KINDS = {
  errors: ["failed calls", "bad"], slow: ["slow calls", "warn"], hot_key: ["hot key", "warn"], backlog: ["backlog", "warn"],
  died: ["death", "bad"], service_failed: ["restart", "bad"],
};

/** Fetches a history, but not more often than is useful. */
export class Fetcher {
  #fetched = -Infinity;
  #request = "";

  /**
   * Returns null while the last history is still current.
   * @param {Parameters<typeof history>[0]} request
   * @param {AbortSignal} signal
   */
  async next(request, signal) {
    const [now, wanted] = [performance.now(), JSON.stringify(request)];
    if (wanted === this.#request && now - this.#fetched < REFRESH_MS) return null;
    const fetched = await history(request, signal);
    [this.#fetched, this.#request] = [now, wanted];
    return fetched;
  }
}

/**
 * Names the nodes whose part of an answer is missing.
 * @param {{ silent: Record<string, string> }} answer
 */
export function omission({ silent }) {
  const [first] = Object.values(silent);
  return first ? `without ${few(Object.keys(silent))}: ${first}` : "";
}

export class LastHour {
  #fetcher = new Fetcher();
  #calls = new Chart("Calls", "info");
  #failed = new Chart("Failed", "bad");
  #note = h("span", { class: "warn" });
  #table = new Table("Incidents", [
    { label: "Kind", value: (row) => row.kind, cell: (row, td) => cached(td, row.kind, () => kindChip(row)) },
    { label: "What went wrong", value: (row) => row.text, cell: (row, td) => cached(td, row.text + row.links[0][1], () => anchor([row.text, row.links[0][1]])) },
    { label: "When", value: (row) => row.to_unix_ms, cell: (row) => [period(row), "muted"] },
    { label: "", hint: "Further pages", cell: (row, td) => cached(td, String(row.links), () => h("span", { class: "further" }, row.links.slice(1).map(anchor))) },
  ], {
    key: (/** @type {Linked} */ row) => [row.kind, row.service, row.subject].join("\n"),
    sort: [], shown: 10, empty: "Nothing went wrong in the last hour.",
  });

  constructor() {
    this.element = panel("Last hour", this.#note,
      h("div", { class: "panel-body charts low" }, this.#calls.element, this.#failed.element),
      h("div", { class: "incidents" }, this.#table.element));
  }

  /** @param {AbortSignal} signal */
  async refresh(signal) {
    const hour = await this.#fetcher.next({ since_s: 3600, step_s: 60 }, signal);
    if (!hour) return;
    const bars = callBars(hour, hour.total.points, {});
    this.#calls.show(hour, bars.calls);
    this.#failed.show(hour, bars.failed);
    this.#table.show(hour.incidents.map((incident) => ({ ...incident, links: links(hour, incident) })));
    text(this.#note, omission(hour));
  }
}

/**
 * The pages that explain an incident, best first.
 * @param {History} history
 * @param {Incident} incident
 * @returns {Link[]}
 */
function links({ slow_us, step_ms }, { kind, service, subject, from_unix_ms, to_unix_ms }) {
  // Whole steps keep the address the same from one refresh to the next.
  const during = { from: Math.floor(from_unix_ms / step_ms) * step_ms - MARGIN_MS, to: Math.ceil(to_unix_ms / step_ms) * step_ms + MARGIN_MS };
  const page = `#/service/${encodeURIComponent(service)}`;
  /** @type {Link} */
  const charts = ["Charts", page];
  switch (kind) {
    case "errors": return [["Traces", tracesAddress({ service, outcome: "failed", ...during })], charts];
    case "slow": return [["Traces", tracesAddress({ service, min_ms: Math.floor(slow_us / 1000), ...during })], charts];
    case "hot_key": return [["Traces", tracesAddress({ service, key: subject, ...during })], charts];
    case "backlog": return subject
      ? [["Charts", `${page}?queue=${encodeURIComponent(subject)}`], ["Open", `#/inspect/${[service, subject].map(encodeURIComponent).join("/")}`]]
      : [charts, ["Traces", tracesAddress({ service, ...during })]];
    default: return [["Node", `#/node/${encodeURIComponent(subject)}`], ["Failed calls", tracesAddress({ outcome: "failed", ...during })]];
  }
}

/** @param {Link} link */
function anchor([label, href]) {
  return h("a", { href }, printable(label));
}

/** @param {Incident} incident */
function kindChip({ kind }) {
  const [label, tone] = KINDS[kind] ?? [kind, ""];
  return h("span", { class: `chip ${tone}` }, label);
}

/** @param {Incident} incident */
function period({ from_unix_ms: from, to_unix_ms: to }) {
  return from === to ? second(from) : `${second(from)} – ${second(to)}`;
}
