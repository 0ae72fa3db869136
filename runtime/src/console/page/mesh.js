// The mesh page: its nodes, the calls between them, and their statistics.

import { get } from "./ask.js";
import { alarms } from "./alarms.js";
import { Dependencies } from "./dependencies.js";
import { cached, Figures, h, panel, s, state } from "./dom.js";
import { count, few, orNone, pathOf, perSecond, tone } from "./format.js";
import { Graph } from "./graph.js";
import { LastHour } from "./incidents.js";
import { failedText, gravest, isFailing, loadColumns } from "./loads.js";
import { ServiceGraph } from "./service_graph.js";
import { Spark } from "./spark.js";
import { Table } from "./table.js";

/** @import { NodeInfo, NodeRow, SessionLoad } from "./answers.d.ts" */
/** @import { Figure } from "./dom.js" */
/** @import { Call, GraphNode, Session } from "./graph.js" */
/** @import { Opened, Page } from "./main.js" */
/** @import { Traffic } from "./traffic.js" */
/** @typedef {NodeInfo & GraphNode & { rate: number | null }} Node */
/** @typedef {Map<string, { node: NodeInfo, at: number }>} Seen The nodes by name, and when they were last listed. */

/** How long a node that is gone is still shown. */
const GONE_SHOWN_MS = 20_000;

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function meshPage({ traffic }) {
  const spark = new Spark(320, 44);
  const figures = new Figures(h("div", { class: "figure grow" }, spark.element, h("div", { class: "label" }, "calls per second, two minutes")));
  const dependencies = new Dependencies();
  const services = new ServiceGraph();
  const graph = new Graph();
  const alarm = h("div");
  const lastHour = new LastHour();
  const nodes = nodeTable();
  const calls = callTable();
  const sessions = sessionTable();
  /** @type {Seen} */
  const seen = new Map();
  const element = h("div", { class: "page" }, h("h1", { class: "hidden" }, "Mesh"), alarm, figures.element, lastHour.element,
    panel("Calls between services", services.toggle, h("div", { class: "panel-body" }, services.element)),
    panel("Calls between nodes", legend(), h("div", { class: "panel-body" }, graph.element)),
    panel("Nodes", null, nodes.element),
    h("div", { class: "columns" }, panel("Calls", "as callers see them", calls.element), panel("Sessions", null, sessions.element)));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const [told] = await Promise.all([get("nodes", "nodes", signal), traffic.refresh(signal), lastHour.refresh(signal), dependencies.refresh(signal)]);
    const all = remember(seen, told).map((node) => ({ ...node, ...served(traffic.node(node.name)) }));
    const gone = new Set(all.filter((node) => node.state === "gone").map((node) => node.name));
    const lines = traffic.sessions.filter(({ node, peer }) => !gone.has(node) && !gone.has(peer));
    const arrows = traffic.pairs.map((load) => ({ from: load.from_node, to: load.node, load }));
    figures.show(summary(all, traffic));
    spark.show(traffic.history());
    const brief = all.map((node) => ({ ...node, services: inBrief(node.services, traffic) }));
    services.show(dependencies.list(traffic), traffic);
    graph.show(brief, arrows, lines);
    nodes.show(brief);
    if (traffic.isKnown) calls.show(arrows);
    sessions.show(lines);
    alarms(alarm, traffic);
  };
  return { title: "Mesh", element, refresh };
}

/**
 * The current nodes, and the nodes that disappeared recently.
 * @param {Seen} seen
 * @param {NodeInfo[]} listed
 */
function remember(seen, listed) {
  const now = Date.now();
  for (const node of listed) seen.set(node.name, { node, at: now });
  for (const [name, { at }] of seen) if (now - at > GONE_SHOWN_MS) seen.delete(name);
  const all = [...seen.values()].map(({ node, at }) => (at === now ? node : { ...node, state: "gone", connected: false, round_trip_us: null, round_trip_text: undefined }));
  return all.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
}

/**
 * The calls per second that a node handles, once it has measured for a while.
 * @param {NodeRow | undefined} row
 */
function served(row) {
  return row && row.seconds > 0 ? { rate: row.serves, rate_text: row.serves_text } : { rate: null, rate_text: null };
}

/**
 * @param {Node[]} nodes
 * @param {Traffic} traffic
 * @returns {Figure[]}
 */
function summary(nodes, traffic) {
  const load = traffic.calls;
  const there = nodes.filter((node) => node.state !== "gone");
  const gone = nodes.length - there.length;
  const services = new Set(there.flatMap((node) => node.services));
  const internal = [...services].filter((name) => traffic.isFoldable(name)).length;
  return [
    ["nodes", count(there.length), gone > 0 ? `${gone} gone` : ""],
    ["services", count(services.size - internal), internal > 0 ? `+ ${internal} internal` : ""],
    ["calls per second", orNone(load?.rate_text)],
    ["failed", failedText(load), "", isFailing(load) ? "bad" : null],
    ["p50 latency", orNone(load?.p50_text)],
    ["p99 latency", orNone(load?.p99_text)],
  ];
}

/**
 * The names of a node's services, without the healthy internal ones. These are counted if there are no others.
 * @param {string[]} services
 * @param {Traffic} traffic
 */
function inBrief(services, traffic) {
  const own = services.filter((name) => !traffic.isFoldable(name));
  return own.length === 0 && services.length > 0 ? [`${services.length} internal`] : own;
}

function nodeTable() {
  return new Table("Nodes", [
    { label: "Node", cell: (node) => node.name },
    { label: "State", value: (node) => node.state, cell: (node, td) => cached(td, node.state, () => state(node.state, tone(node.state))) },
    { label: "Services", cell: (node) => [few(node.services), "muted"] },
    { label: "Serves", value: (node) => node.rate, cell: (node) => perSecond(node.rate_text), number: true },
    { label: "Round trip", value: (node) => node.round_trip_us, cell: (node) => orNone(node.round_trip_text), number: true },
    { label: "Address", cell: (node) => [node.addresses.join(", "), "muted"] },
  ], { key: (/** @type {Node} */ node) => node.id, shown: 30, open: (node) => `#/node/${encodeURIComponent(node.name)}` });
}

function callTable() {
  return new Table("Calls between nodes", [
    { label: "From → to", value: (call) => `${call.from} ${call.to}`, cell: (call) => `${call.from} → ${call.to === call.from ? "itself" : call.to || "no node"}` },
    ...loadColumns((/** @type {Call} */ call) => call.load),
  ], { key: (/** @type {Call} */ call) => `${call.from}\n${call.to}`, sort: gravest(1), shown: 20, empty: "No node calls another." });
}

function sessionTable() {
  return new Table("Sessions", [
    { label: "Nodes", value: (session) => `${session.node} ${session.peer}`, cell: (session) => `${session.node} – ${session.peer}` },
    { label: "Path", cell: (session) => pathOf(session) },
    { label: "Round trip", value: (session) => session.round_trip_us, cell: (session) => orNone(session.round_trip_text), number: true },
    { label: "Channels", value: (session) => session.channels, cell: (session) => count(session.channels), number: true },
  ], { key: (/** @type {SessionLoad & Session} */ session) => [session.node, session.peer].sort().join("\n"), shown: 20, empty: "No sessions: the mesh has one node." });
}

function legend() {
  const item = (/** @type {string} */ kind, /** @type {string} */ label) => {
    const line = s("svg", { class: "key", viewBox: "0 0 22 8" }, s("path", { class: kind, d: "M0 4H22" }));
    return h("span", { class: `${kind.split(" ").at(-1)}-key` }, line, label);
  };
  return h("div", { class: "legend" }, item("call", "calls"), item("call failing", "some calls fail"), item("session", "sessions"));
}
