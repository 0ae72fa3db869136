// The table of queues: the calls waiting at each endpoint.

import { attr, cached, h, s, text } from "./dom.js";
import { count, few } from "./format.js";
import { Table } from "./table.js";

/** @import { EndpointRow } from "./answers.d.ts" */

/** Calls that wait or run longer than this are highlighted. */
const LONG_MS = 1000;

/**
 * @param {string} label
 * @param {{ byNode: boolean }} how Whether rows are named by their node, or by their service.
 */
export function queueTable(label, { byNode }) {
  const name = (/** @type {EndpointRow} */ queue) => (byNode ? queue.node : queue.service);
  return new Table(label, [
    { label: byNode ? "Node" : "Service", cell: name },
    { label: "State", cell: stateOf },
    { label: "Queue", value: (queue) => queue.depth, cell: (queue, td) => fullness(td, queue) },
    { label: "Longest wait", value: (queue) => queue.oldest_ms, cell: (queue) => [queue.depth > 0 ? queue.oldest_text : "–", queue.oldest_ms > LONG_MS ? "warn" : null], number: true },
    { label: "Blocked by", value: (queue) => queue.running_ms, cell: running },
    { label: "Restarts", value: (queue) => queue.restarts, cell: (queue) => [count(queue.restarts), queue.restarts > 0 ? "warn" : null], number: true },
  ], {
    key: (/** @type {EndpointRow} */ queue) => `${queue.node} ${queue.service}`,
    open: (queue) => `#/${byNode ? "node" : "service"}/${encodeURIComponent(name(queue))}`,
    empty: "This node serves nothing.",
  });
}

/**
 * @param {EndpointRow} queue
 * @returns {[string, string]}
 */
function stateOf({ ready, ejected_by: callers }) {
  if (!ready) return ["warming", "warn"];
  return callers.length > 0 ? [`ejected by ${few(callers)}`, "bad"] : ["ready", "good"];
}

/**
 * @param {EndpointRow} queue
 * @returns {[string, string | null]}
 */
function running(queue) {
  if (!queue.running) return ["–", "faint"];
  return [`${queue.running}, ${queue.running_text}`, queue.running_ms > LONG_MS ? "warn" : null];
}

/**
 * A bar that shows how full a queue is, with the numbers.
 * @param {HTMLTableCellElement} td
 * @param {EndpointRow} queue
 */
function fullness(td, { depth, capacity }) {
  const meter = cached(td, "", () => {
    const track = s("rect", { width: 56, height: 6, rx: 3 });
    const bar = s("rect", { class: "full", height: 6, rx: 3 });
    return h("span", {}, s("svg", { class: "meter", viewBox: "0 0 56 6", "aria-hidden": "true" }, track, bar), h("span"));
  });
  const [svg, words] = meter.children;
  const share = capacity > 0 ? depth / capacity : 0;
  const bar = svg.children[1];
  attr(bar, "width", depth > 0 ? Math.max(2, Math.min(56, 56 * share)).toFixed(1) : 0);
  attr(bar, "class", `full ${share > 0.8 ? "bad" : share > 0.4 ? "warn" : ""}`);
  text(words, `${count(depth)} of ${count(capacity)}`);
  return meter;
}
