// The replicas page: the owners of maps, presence and documents, and each node's replicas.

import { Figures, h, panel } from "./dom.js";
import { search } from "./filters.js";
import { count } from "./format.js";
import { Overview, sum } from "./overview.js";
import { counted, Table } from "./table.js";

/** @import { ReplicaRow, ReplicasReport } from "./answers.d.ts" */
/** @import { Opened, Page } from "./main.js" */
/** @import { Column } from "./table.js" */

/** @typedef {ReplicaRow & { node: string }} Row */

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function replicasPage({ traffic }) {
  const figures = new Figures();
  const filter = search("Filter by name or node", () => show());
  const owners = table("Owners", counted("Replicas", (row) => row.readers), counted("Memory (KiB)", (row) => Math.ceil(row.bytes / 1024)));
  const replicas = table("Replicas", counted("Watches", (row) => row.readers),
    { label: "State", cell: (row) => (row.stale === null ? ["current", "muted"] : [`stale: ${row.stale}`, "warn"]) });
  /** @type {Overview<ReplicasReport>} */
  const overview = new Overview(traffic, { service: "replica.Maps", command: "qmesh map serve" }, figures.element,
    panel("Owners", null, owners.element), panel("Replicas", null, replicas.element));
  /** @type {Row[]} */
  let rows = [];

  const show = () => {
    const wanted = filter.value.trim().toLowerCase();
    const fitting = rows.filter((row) => [row.name, row.node].some((name) => name.toLowerCase().includes(wanted)));
    owners.empty = replicas.empty = wanted ? "Nothing has this name." : "Nothing is open now.";
    owners.show(fitting.filter((row) => row.is_owner), wanted);
    replicas.show(fitting.filter((row) => !row.is_owner), wanted);
  };

  const hint = h("span", { class: "muted" }, "The maps, presence and documents that are open, up to 500 on each node.");
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Replicas"), hint), filter), overview.element);

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const reports = await overview.ask(signal);
    filter.hidden = !reports;
    if (!reports) return;
    rows = reports.flatMap(({ node, rows }) => rows.map((row) => ({ ...row, node })));
    const stale = sum(rows, (row) => Number(row.stale !== null));
    figures.show([
      ["open names", count(sum(rows, (row) => Number(row.is_owner)))],
      ["replicas", count(sum(rows, (row) => Number(!row.is_owner)))],
      ["watches", count(sum(rows, (row) => (row.is_owner ? 0 : row.readers)))],
      ["stale", count(stale), "", stale > 0 ? "warn" : null],
    ]);
    show();
  };
  return { title: "Replicas", element, refresh };
}

/** @param {string} title @param {...Column<Row>} more */
function table(title, ...more) {
  /** @type {Column<Row>[]} */
  const columns = [
    { label: "Name", cell: (row) => [row.name, "name"] },
    { label: "Kind", cell: (row) => [row.kind, "muted"] },
    { label: "Node", cell: (row) => [row.node, "muted"] },
    counted("Revision", (row) => row.revision),
    counted("Entries or updates", (row) => row.entries),
    ...more,
  ];
  return new Table(title, columns, { key: (row) => `${row.node} ${row.kind} ${row.name}`, sort: [[0, false], [2, false]] });
}
