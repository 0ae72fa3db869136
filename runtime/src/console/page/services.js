// The services page: each service's nodes and call statistics.

import { get } from "./ask.js";
import { alarms } from "./alarms.js";
import { h } from "./dom.js";
import { search } from "./filters.js";
import { count, few, orNone, things } from "./format.js";
import { loadColumns } from "./loads.js";
import { Spark } from "./spark.js";
import { Table } from "./table.js";

/** @import { ServiceInfo } from "./answers.d.ts" */
/** @import { Opened, Page } from "./main.js" */
/** @import { Load } from "./loads.js" */
/** @import { Traffic } from "./traffic.js" */
/** @typedef {ServiceInfo & { load: Load, depth: number, oldest: number, oldest_text?: string }} Service */

/** Waits longer than this are highlighted. */
const LONG_MS = 1000;

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function servicesPage({ traffic }) {
  const alarm = h("div");
  const filter = search("Filter by name or node", () => show());
  const table = serviceTable(traffic);
  table.isFoldable = (service) => traffic.isFoldable(service.name);
  const total = h("span", { class: "muted" });
  /** @type {Service[]} */
  let rows = [];
  const show = () => {
    const wanted = filter.value.trim().toLowerCase();
    table.show(rows.filter((row) => [row.name, ...row.nodes].some((name) => name.toLowerCase().includes(wanted))), wanted);
  };
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Services"), total), filter),
    alarm, h("section", { class: "panel", "aria-label": "Services" }, table.element));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const [services] = await Promise.all([get("services", "services", signal), traffic.refresh(signal)]);
    rows = services.map((service) => {
      const row = traffic.service(service.name);
      const queue = { depth: row?.depth ?? 0, oldest: row?.oldest_ms ?? 0, oldest_text: row?.oldest_text };
      return { ...service, load: traffic.known(row?.called), ...queue };
    });
    const endpoints = services.reduce((sum, service) => sum + service.nodes.length, 0);
    total.textContent = `${things(services.length, "service")}, ${things(endpoints, "endpoint")}`;
    show();
    alarms(alarm, traffic);
  };
  return { title: "Services", element, refresh };
}

/** @param {Traffic} traffic */
function serviceTable(traffic) {
  return new Table("Services", [
    { label: "Service", cell: (service) => service.name },
    { label: "Endpoints", value: (service) => service.nodes.length, cell: (service) => [endpoints(service), "muted"] },
    { label: "Version", cell: (service) => [service.versions.join(", ") || "–", "muted"] },
    ...loadColumns((/** @type {Service} */ service) => service.load, { inFlight: true }),
    { label: "Queue", value: (service) => service.depth, cell: (service) => count(service.depth), number: true },
    { label: "Longest wait", value: (service) => service.oldest, cell: (service) => [orNone(service.depth > 0 ? service.oldest_text : null), service.oldest > LONG_MS ? "warn" : null], number: true },
    { label: "", hint: "Rate of the last two minutes", cell: (service, td) => spark(td, traffic.history(service.name)) },
  ], { key: (/** @type {Service} */ service) => service.name, open: (service) => `#/service/${encodeURIComponent(service.name)}`, empty: "No service has this name." });
}

/** @param {Service} service */
function endpoints({ nodes, warming }) {
  return few(nodes, 3) + (warming.length > 0 ? `, ${warming.length} warming` : "");
}

/** The sparkline of each cell. @type {WeakMap<Element, Spark>} */
const sparks = new WeakMap();

/**
 * @param {HTMLTableCellElement} td
 * @param {number[]} history
 */
function spark(td, history) {
  const line = sparks.get(td) ?? new Spark();
  sparks.set(td, line);
  line.show(history);
  return line.element;
}
