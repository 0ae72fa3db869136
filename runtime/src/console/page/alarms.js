// The deadlock alerts at the top of several pages: cycles of handlers that wait for each other.

import { cached, fill, h, text } from "./dom.js";
import { things } from "./format.js";

/** @import { Deadlock } from "./answers.d.ts" */

/**
 * @param {HTMLElement} element
 * @param {{ deadlocks: Deadlock[] }} traffic
 */
export function alarms(element, { deadlocks }) {
  const key = JSON.stringify(deadlocks.map(({ circle }) => circle.map(([node, wait]) => [node, wait.from, wait.handler_id, wait.node, wait.service])));
  const list = cached(element, key, () => h("div", {}, deadlocks.map(({ circle }) => alarm(circle))));
  fill(element, list);
  element.hidden = deadlocks.length === 0;
  deadlocks.forEach(({ for_text: since, held_up: others }, at) => {
    const more = others > 0 ? `, ${things(others, "other call")} behind ${others === 1 ? "it" : "them"}` : "";
    const place = list.children[at].querySelector(".since");
    if (place) text(place, `${since} by now${more}`);
  });
}

/** @param {Deadlock["circle"]} circle */
function alarm(circle) {
  const steps = circle.flatMap(([node, wait]) => [handler(wait.from, node, wait.handler), h("span", { class: "muted" }, "waits for")]);
  const [[node, first]] = circle;
  const title = circle.length === 1 ? "a handler waits for its own service" : `${circle.length} handlers wait for each other`;
  return h("section", { class: "alarm", role: "alert" },
    h("h2", {}, `Deadlock: ${title}, `, h("span", { class: "since" })),
    h("p", { class: "cycle" }, steps, handler(first.from, node, first.handler)),
    h("p", { class: "muted" }, "Each handler blocks its service while it waits, so none of them finishes before its deadline. ",
      h("a", { href: `#/actors/${encodeURIComponent(node)}` }, "Actors of this node")));
}

/**
 * @param {string} service
 * @param {string} node
 * @param {string} method
 */
function handler(service, node, method) {
  return h("span", {}, h("strong", {}, `${service}/${method}`), h("span", { class: "muted" }, ` on ${node}`));
}
