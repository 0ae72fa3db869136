// The node page: its services, incoming and outgoing calls, and sessions.

import { get, of, unlessUnanswered } from "./ask.js";
import { cached, Facts, Figures, fill, h, panel, state } from "./dom.js";
import { count, day, orNone, pathOf, tone } from "./format.js";
import { failedText, gravest, isFailing, loadColumns } from "./loads.js";
import { queueTable } from "./queues.js";
import { Table } from "./table.js";

/** @import { About, FlowRow, NodeInfo, SessionLoad } from "./answers.d.ts" */
/** @import { Value } from "./dom.js" */
/** @import { Opened, Page } from "./main.js" */
/** @import { Column } from "./table.js" */

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function nodePage({ traffic, argument: name }) {
  const figures = new Figures();
  const standing = h("span");
  const facts = new Facts();
  const queues = queueTable("Services", { byNode: false });
  queues.isFoldable = (queue) => traffic.isFoldable(queue.service);
  const served = flowTable("Callers", [{ label: "From", cell: (flow) => [flow.from || flow.node, "muted"] }], "No incoming calls.");
  const calls = flowTable("Calls", [
    { label: "By", cell: (flow) => [flow.from || "the program itself", "muted"] },
    { label: "At", cell: (flow) => [flow.node || "–", "muted"] },
  ], "No outgoing calls.");
  for (const flows of [served, calls]) {
    flows.isFoldable = (flow) => traffic.isFoldable(flow.service);
    flows.foldedNoun = "internal row";
  }
  const sessions = sessionTable();
  const link = h("a", { href: `#/actors/${encodeURIComponent(name)}` }, "Actors");
  const element = h("div", { class: "page" },
    h("div", { class: "head" }, h("div", {}, h("p", { class: "crumb" }, h("a", { href: "#/mesh" }, "Mesh"), " / node"), h("h1", {}, name)), standing),
    figures.element,
    panel("Services", link, queues.element),
    h("div", { class: "columns" }, panel("Incoming calls", "from arrival to reply", served.element), panel("Outgoing calls", "including the round trip", calls.element)),
    h("div", { class: "columns" }, panel("Sessions", null, sessions.element), panel("About", null, h("div", { class: "panel-body" }, facts.element))));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const asked = of(name, "about", "about", signal).catch(unlessUnanswered);
    const [nodes, about] = await Promise.all([get("nodes", "nodes", signal), asked, traffic.refresh(signal)]);
    const node = nodes.find((node) => node.name === name);
    const known = node?.state ?? "gone";
    fill(standing, cached(standing, known, () => state(known, tone(known))));
    const row = traffic.node(name);
    const load = row && row.seconds > 0 ? row.served : null;
    figures.show([
      ["serves, per second", orNone(load?.rate_text)],
      ["failed", failedText(load), "", isFailing(load) ? "bad" : null],
      ["p99 latency", orNone(load?.p99_text)],
      ["calls others, per second", orNone(load && row?.makes_text)],
      ["up for", orNone(about?.up_text)],
    ]);
    facts.show(aboutFacts(node, about));
    queues.show(traffic.endpointsOf(name));
    if (load || known === "gone") {
      served.show(row?.served_flows ?? []);
      calls.show(row?.made_flows ?? []);
    }
    sessions.show(row?.sessions ?? []);
  };
  return { title: name, element, refresh };
}

/**
 * @param {NodeInfo | undefined} node
 * @param {About | null} about
 * @returns {[string, Value][]}
 */
function aboutFacts(node, about) {
  const rejected = Object.entries(about?.rejected ?? {}).filter(([, times]) => times > 0);
  return [
    ["Id", about?.id ?? node?.id],
    ["Addresses", (about?.addresses ?? node?.addresses ?? []).join(", ")],
    ["Zone", node?.zone],
    ["Version", about?.release],
    ["Mesh", about?.mesh],
    ["Incarnation", about?.incarnation ?? node?.incarnation],
    ["Certificate expires", about?.certificate_expires && day(about.certificate_expires)],
    ["Authority expires", about?.authority_expires && day(about.authority_expires)],
    ["Cannot reach", about?.unreachable.map(({ peer, addresses, why }) => `${peer ?? addresses.join(", ")}: ${why}`).join("; ")],
    ["Permanently failed services", Object.entries(about?.given_up ?? {}).map(([service, why]) => `${service}: ${why}`).join("; ")],
    ["Protocols", about?.protocols.join(", ")],
    ["Rejected gossip", rejected.map(([why, times]) => `${why} ${count(times)}`).join(", ")],
  ];
}

/**
 * @param {string} label
 * @param {Column<FlowRow>[]} columns
 * @param {string} empty
 */
function flowTable(label, columns, empty) {
  return new Table(label, [
    { label: "Method", cell: (flow) => `${flow.service}/${flow.method}` },
    ...columns,
    ...loadColumns((/** @type {FlowRow} */ flow) => flow),
  ], { key: (/** @type {FlowRow} */ flow) => [flow.from, flow.node, flow.service, flow.method].join("\n"), sort: gravest(columns.length + 1), empty, shown: 30, open: (flow) => `#/service/${encodeURIComponent(flow.service)}` });
}

function sessionTable() {
  return new Table("Sessions", [
    { label: "Peer", cell: (session) => session.peer },
    { label: "Path", cell: (session) => pathOf(session) },
    { label: "Round trip", value: (session) => session.round_trip_us, cell: (session) => orNone(session.round_trip_text), number: true },
    { label: "Up for", value: (session) => session.up_ms, cell: (session) => session.up_text, number: true },
    { label: "Channels", value: (session) => session.channels, cell: (session) => count(session.channels), number: true },
    { label: "Opened by", cell: (session) => (session.dialled ? "this node" : "the peer") },
  ], { key: (/** @type {SessionLoad} */ session) => session.peer, open: (session) => `#/node/${encodeURIComponent(session.peer)}`, empty: "This node has no sessions." });
}
