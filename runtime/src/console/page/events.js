// The events page: a live log of the events on all nodes.

import { get } from "./ask.js";
import { h, text } from "./dom.js";
import { Choice, names, search } from "./filters.js";
import { clock, count, severityTone, things, words } from "./format.js";
import { Rows } from "./steady.js";

/** @import { Happened } from "./answers.d.ts" */
/** @import { Page } from "./main.js" */
/** @typedef {Happened & { words: string }} Event `words` is what the filter looks at. */

/** Maximum events to retain, to show, and to fetch from each node per query. */
const KEPT_MAX = 2000;
const SHOWN_MAX = 300;
const ASKED_MAX = 200;

/** @returns {Page} */
export function eventsPage() {
  /** @type {Map<string, Event>} */
  const all = new Map();
  /** The sequence number of the last event read from each node. @type {Map<string, number>} */
  const after = new Map();
  let missed = 0;
  const filter = search("Filter by any word", () => show());
  const node = new Choice("node", { "aria-label": "Node" }, () => show());
  const kind = new Choice("kind", { "aria-label": "Kind" }, () => show());
  const total = h("span", { class: "muted" });
  const list = new Rows(h("ol", { class: "events" }), (/** @type {Event} */ event) => keyOf(event), line, () => {});
  const none = h("p", { class: "empty", hidden: true }, "No matching events.");
  const show = () => {
    const wanted = filter.value.trim().toLowerCase();
    const fits = (/** @type {Event} */ event) => (!node.value || event.node === node.value) && (!kind.value || event.event === kind.value)
      && (!wanted || event.words.includes(wanted)) && (!event.internal || Boolean(wanted || kind.value));
    const shown = [...all.values()].filter(fits).sort(newest);
    list.show(shown.slice(0, SHOWN_MAX), JSON.stringify([wanted, node.value, kind.value]));
    none.hidden = list.items.length > 0;
    const more = missed > 0 ? `, ${count(missed)} were missed` : "";
    text(total, `${things(shown.length, "event")}${shown.length > SHOWN_MAX ? `, the newest ${SHOWN_MAX} are shown` : ""}${more}`);
  };
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Events"), total),
    h("div", { class: "controls" }, filter, node.element, kind.element)), h("section", { class: "panel", "aria-label": "Events" }, list.parent, none));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const query = { events: { after: 0, after_of: Object.fromEntries(after), max: ASKED_MAX, wait_ms: 0 } };
    const answers = await get("everywhere", { everywhere: { query } }, signal);
    // Keep only the names in this response. A missing name may later belong to another node, with its
    // own sequence numbers.
    for (const name of [...after.keys()]) if (!Object.hasOwn(answers, name)) after.delete(name);
    for (const [name, { events: told }] of Object.entries(answers)) {
      if (!told) continue;
      missed += told.missed;
      for (const event of told.events) {
        after.set(name, event.seq);
        all.set(keyOf(event), { ...event, words: `${event.node} ${event.event} ${event.text}`.toLowerCase() });
      }
    }
    if (all.size > KEPT_MAX) for (const event of [...all.values()].sort(newest).slice(KEPT_MAX)) all.delete(keyOf(event));
    node.offer(names([...all.values()].map((event) => event.node), "all nodes"));
    kind.offer(names([...all.values()].map((event) => event.event), "all kinds", words));
    show();
  };
  return { title: "Events", element, refresh };
}

/**
 * Duplicates of an event, as after a node with the same name joins, have the same key.
 * @param {Happened} event
 */
function keyOf(event) {
  return `${event.node} ${event.seq} ${event.unix_ms}`;
}

/**
 * @param {Happened} one
 * @param {Happened} other
 */
function newest(one, other) {
  return other.unix_ms - one.unix_ms || other.seq - one.seq;
}

/** @param {Happened} event */
function line(event) {
  const left = event.left_out ? h("span", { class: "faint" }, ` (${count(event.left_out)} more of its kind before)`) : null;
  return h("li", {}, h("span", { class: "muted" }, clock(event.unix_ms)),
    h("a", { href: `#/node/${encodeURIComponent(event.node)}` }, event.node),
    h("span", {}, h("span", { class: `chip ${severityTone(event)}` }, words(event.event))),
    h("span", { class: "what" }, event.text, left));
}
