// Draws a trace as one bar per span on a timeline, using the layout computed by the node.

import { attr, fill, h, level, s } from "./dom.js";
import { things, words } from "./format.js";

/** @import { SpanInfo, Waterfall as Trace, WaterfallRow } from "./answers.d.ts" */
/** @import { Value } from "./dom.js" */

const COLOURS = 6;

/** @param {SpanInfo} span */
export function isBad(span) {
  return Boolean(span.status) && span.status !== "ok";
}

export class Waterfall {
  shown = "";
  /** The colour of each node. @type {Map<string, string>} */
  colours = new Map();

  constructor() {
    this.legend = h("div", { class: "legend" });
    this.note = h("span", { class: "faint", hidden: true });
    this.list = h("div", { class: "fall" });
  }

  /** @param {Trace} trace */
  show({ rows, clocks_differ: clocksDiffer, left_out: leftOut }) {
    const key = JSON.stringify(rows.map((row) => [row.span, row.node, row.duration_us]));
    if (key === this.shown) return;
    this.shown = key;
    const nodes = [...new Set(rows.map((row) => row.node))];
    this.colours = new Map(nodes.map((node, at) => [node, `fill-${(at % COLOURS) + 1}`]));
    fill(this.legend, nodes.map((node) => h("span", {}, h("span", { class: `swatch ${this.colours.get(node)}` }), node)));
    const notes = [
      clocksDiffer ? "The clocks of these nodes differ: spans were moved into the spans that they belong to." : "",
      leftOut > 0 ? `${things(leftOut, "further span")} left out: too many, too deep, or received twice.` : "",
    ];
    this.note.textContent = notes.join(" ").trim();
    this.note.hidden = this.note.textContent === "";
    const end = Math.max(...rows.map((row) => row.from_us + row.duration_us), 1);
    this.list.replaceChildren(...rows.flatMap((row) => this.#row(row, end)));
  }

  /**
   * @param {WaterfallRow} row
   * @param {number} end
   */
  #row(row, end) {
    const detail = h("div", { class: "fall-detail", hidden: true, id: `span-${row.node}-${row.span}` }, facts(row));
    const colour = this.colours.get(row.node) ?? "";
    const name = h("span", { class: "fall-name" }, h("span", { class: level(row.depth) }), h("span", { class: `swatch ${colour}` }),
      h("span", { class: "text" }, row.name, " ", h("span", { class: "faint" }, kindOf(row))));
    const toggle = () => {
      detail.hidden = !detail.hidden;
      attr(button, "aria-expanded", String(!detail.hidden));
    };
    const button = h("button", { class: "fall-row", type: "button", "aria-expanded": "false", "aria-controls": detail.id, onclick: toggle },
      name, bar(row, end, isBad(row) ? "fill-bad" : colour));
    return [button, detail];
  }
}

/**
 * A bar with its duration label, placed after, before or inside it, wherever it fits.
 * @param {WaterfallRow} row
 * @param {number} end
 * @param {string} colour
 */
function bar(row, end, colour) {
  const [left, width] = [(row.from_us / end) * 100, Math.max((row.duration_us / end) * 100, 0.25)];
  const label = row.duration_text + (isBad(row) ? ` · ${words(row.status)}` : "");
  const rules = [0, 25, 50, 75, 100].map((x) => s("line", { class: "rule", x1: `${x}%`, x2: `${x}%`, y1: 0, y2: 30 }));
  const percent = (/** @type {number} */ value) => `${value.toFixed(3)}%`;
  /** @type {Record<string, Value>} */
  let place = { x: percent(left), dx: 7, class: "inside" };
  if (left + width < 70) place = { x: percent(left + width), dx: 7 };
  else if (left > 30) place = { x: percent(left), dx: -7, "text-anchor": "end" };
  return s("svg", { height: 30, role: "img", "aria-label": label }, rules,
    s("rect", { class: `bar-rect ${colour}`, x: percent(Math.min(left, 99.6)), y: 8, height: 14, width: percent(width) }),
    s("text", { ...place, y: 19 }, label));
}

/** @param {SpanInfo} span */
function kindOf({ kind, node, attributes }) {
  if (kind === "internal") return `on ${node}`;
  const attempt = attributes["qmesh.attempt"];
  if (attempt === undefined) return `${kind} on ${node}`;
  // An attempt's span belongs to the caller. Its peer is the target node.
  const peer = attributes["qmesh.peer"];
  return peer === undefined ? `attempt ${attempt}` : `attempt ${attempt} at ${peer}`;
}

/** @param {SpanInfo} span */
function facts({ node, kind, status, detail, span, parent, attributes }) {
  const list = Object.entries({ node, kind, status, detail, span, parent, ...attributes });
  const known = list.filter(([, value]) => value !== null && value !== undefined && value !== "");
  const shown = (/** @type {unknown} */ value) => (Array.isArray(value) ? value.join(", ") : String(value));
  return h("dl", { class: "facts" }, known.map(([name, value]) => [h("dt", {}, name), h("dd", {}, shown(value))]));
}
