// The state page: the stores of durable services, on each node.

import { get } from "./ask.js";
import { h, panel } from "./dom.js";
import { orNone } from "./format.js";
import { counted, Table } from "./table.js";

/** @import { StoreReport } from "./answers.d.ts" */
/** @import { Page } from "./main.js" */
/** @import { Column } from "./table.js" */
/** @typedef {StoreReport & { node: string, service: string }} Instance */

/** @returns {Page} */
export function statePage() {
  /** @type {Column<Instance>[]} */
  const columns = [
    { label: "Service", cell: (row) => [row.service, "name"] },
    { label: "Node", cell: (row) => [row.node, "muted"] },
    { label: "Store", cell: (row) => [orNone(row.store), "muted"] },
    counted("Version", (row) => row.version),
    counted("Active", (row) => row.active),
    counted("Commits", (row) => row.commits),
    counted("Mean µs", (row) => Math.round(row.commit_us / Math.max(1, row.commits))),
    counted("Writes", (row) => row.writes),
    counted("Repeats", (row) => row.repeats),
    counted("Fenced", (row) => row.fenced),
    counted("Failures", (row) => row.failures, "warn"),
  ];
  const table = new Table("Durable services", columns, { key: (row) => `${row.node} ${row.service}`, sort: [[0, false], [1, false]] });
  table.empty = "No node serves a durable service.";
  const hint = h("span", { class: "muted" }, "qmesh state lists, shows, deletes and backs up the stored entities.");
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "State"), hint)),
    panel("Durable services", null, table.element));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const answers = await get("everywhere", { everywhere: { query: "about" } }, signal);
    table.show(Object.entries(answers).flatMap(([node, { about }]) =>
      Object.entries(about?.stores ?? {}).map(([service, store]) => ({ ...store, node, service }))));
  };
  return { title: "State", element, refresh };
}
