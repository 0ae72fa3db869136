// The actors page of a node: the supervision tree, restarts and their causes, and the calls that
// handlers are waiting for.

import { get, of, tree as treeOf, unlessUnanswered } from "./ask.js";
import { alarms } from "./alarms.js";
import { fill, h, panel } from "./dom.js";
import { clock, severityTone, things, words } from "./format.js";
import { Table } from "./table.js";
import { ActorTree } from "./tree.js";

/** @import { Happened, Waiting } from "./answers.d.ts" */
/** @import { Opened, Page } from "./main.js" */
/** @typedef {Waiting & { at: string }} Wait */

/** Maximum restarts to fetch per query, and to retain. */
const RESTARTS_MAX = 100;
/** Waits longer than this are highlighted. */
const LONG_MS = 1000;

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function actorsPage({ traffic, argument, signal }) {
  const select = h("select", { id: "actors-node", onchange: () => (location.hash = `#/actors/${encodeURIComponent(select.value)}`) });
  const alarm = h("div");
  const tree = new ActorTree();
  const waits = waitTable();
  const restarts = restartTable();
  const total = h("span", { class: "muted" });
  /** @type {Map<number, Happened>} */
  const past = new Map();
  let after = 0;
  const element = h("div", { class: "page" },
    h("div", { class: "head" }, h("div", {}, h("h1", {}, "Actors"), total), h("div", { class: "controls" }, h("label", {}, "Node", select))),
    alarm, panel("Supervision", tree.filter, tree.element),
    h("div", { class: "columns" }, panel("Calls that handlers wait for, on all nodes", null, waits.element), panel("Restarts", null, restarts.element)));

  const refresh = async () => {
    const nodes = (await get("nodes", "nodes", signal)).map((node) => node.name);
    const node = argument || nodes[0];
    const known = [...new Set([...nodes, node])].sort();
    if (known.join() !== [...select.options].map((option) => option.value).join()) {
      fill(select, known.map((name) => h("option", { value: name }, name)));
    }
    select.value = node;
    const events = of(node, "events", { events: { after, max: RESTARTS_MAX, wait_ms: 0 } }, signal).catch(unlessUnanswered);
    const [{ actors, foldable }, told] = await Promise.all([treeOf(node, signal), events, traffic.refresh(signal)]);
    const waiting = traffic.waiting;
    const queues = new Map(traffic.endpointsOf(node).map((queue) => [queue.service, queue]));
    tree.foldable = new Set(foldable);
    tree.show(actors, waiting.filter((wait) => wait.at === node), queues);
    const restarted = actors.reduce((sum, actor) => sum + actor.restarts, 0);
    total.textContent = `${things(actors.length, "actor")} on ${node}, ${things(restarted, "restart")}`;
    for (const event of told?.events ?? []) {
      after = event.seq;
      if (/restarted$|stopped$/.test(event.event) && (event.service || event.actor)) past.set(event.seq, event);
    }
    for (const seq of [...past.keys()].slice(0, Math.max(0, past.size - RESTARTS_MAX))) past.delete(seq);
    restarts.show([...past.values()]);
    waits.show(waiting);
    alarms(alarm, traffic);
  };
  return { title: "Actors", element, refresh };
}

function waitTable() {
  return new Table("Calls that handlers wait for", [
    { label: "Handler", cell: (wait) => `${wait.from}/${wait.handler} on ${wait.at}` },
    { label: "Waits for", cell: (wait) => `${wait.service}/${wait.method}${wait.node ? ` on ${wait.node}` : ""}` },
    { label: "For", value: (wait) => wait.for_ms, cell: (wait) => [wait.for_text, wait.for_ms > LONG_MS ? "warn" : null], number: true },
    { label: "Meanwhile", cell: (wait) => (wait.exclusive ? "its service is blocked" : ["its service handles other calls", "muted"]) },
  ], {
    key: (/** @type {Wait} */ wait) => [wait.at, wait.from, wait.handler_id, wait.service, wait.method].join("\n"),
    sort: [[2, true]], empty: "No handler waits for a call.",
  });
}

function restartTable() {
  return new Table("Restarts", [
    { label: "Actor", cell: (event) => event.service ?? event.actor ?? "" },
    { label: "When", value: (event) => event.seq, cell: (event) => [clock(event.unix_ms), "muted"], number: true },
    { label: "What", cell: (event) => [words(event.event).split(" ").at(-1), severityTone(event)] },
    { label: "Why", cell: (event) => [event.why, "muted"] },
  ], { key: (/** @type {Happened} */ event) => String(event.seq), sort: [[1, true]], empty: "Nothing was restarted." });
}
