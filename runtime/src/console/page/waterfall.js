// Draws a trace as one bar for each call on a timeline. The node lays the trace out, and folds it.

import { attr, fill, h, s, text } from "./dom.js";
import { brief, printable, words } from "./format.js";

/** @import { OutlineRow, SpanInfo, Waterfall as Trace, WaterfallRow } from "./answers.d.ts" */
/** @import { Value } from "./dom.js" */
/** @typedef {{ from_us: number, duration_us: number, duration_text: string, failure: string, node: string }} Timing */

const COLOURS = 6;
/** A longer log message is repeated in full below its row, where it has the whole width. */
const MESSAGE_MAX = 80;
/** @type {Record<string, string>} */
const LEVEL_TONES = { ERROR: "bad", WARN: "warn" };

export class Waterfall {
  shown = "";
  /** The colour of each node. @type {Map<string, string>} */
  colours = new Map();
  /** The ids of the open details. They stay open when late spans arrive. @type {Set<string>} */
  #open = new Set();
  /** @type {Trace | null} */
  #trace = null;
  #end = 1;

  constructor() {
    this.legend = h("div", { class: "legend" });
    this.unfold = h("button", { type: "button", onclick: () => this.#toggleAll() }, "Unfold all");
    this.note = h("div", { class: "fall-note", hidden: true });
    this.list = h("div", { class: "fall" });
  }

  /** @param {Trace} trace */
  show(trace) {
    const notes = [
      ...trace.incomplete.map((why) => `This trace is incomplete: ${why}`),
      ...(trace.clocks_differ ? ["The clocks of these nodes differ: spans were moved into the spans that they belong to."] : []),
    ];
    const key = JSON.stringify([notes, trace.rows.map((row) => [row.span, row.node, row.duration_us])]);
    if (key === this.shown) return;
    this.shown = key;
    this.#trace = trace;
    const nodes = [...new Set([...trace.rows, ...trace.outline.rows].map((row) => row.node))];
    this.colours = new Map(nodes.map((node, at) => [node, `fill-${(at % COLOURS) + 1}`]));
    fill(this.legend, nodes.map((node) => h("span", {}, h("span", { class: `swatch ${this.colours.get(node)}` }), node)));
    fill(this.note, notes.map((note) => h("p", {}, note)));
    this.note.hidden = notes.length === 0;
    this.#end = Math.max(...trace.rows.map((row) => row.from_us + row.duration_us), 1);
    this.#draw(trace);
  }

  /** @param {Trace} trace */
  #draw({ rows: spans, outline: { rows } }) {
    const deepest = Math.max(...rows.map((row) => row.depth + Math.max(0, ...row.parts.map((part) => part.depth))), 1);
    this.list.style.setProperty("--deepest", String(deepest));
    this.list.replaceChildren(...rows.map((row) => this.#item(row, spans)));
    this.#nameUnfold();
  }

  #toggleAll() {
    if (!this.#trace) return;
    const { rows: spans, outline } = this.#trace;
    const calls = outline.rows.filter((row) => row.parts.length > 0).map((row) => `row-${spans[row.span].span}`);
    this.#open = new Set(this.#open.size > 0 ? [] : calls);
    this.#draw(this.#trace);
  }

  #nameUnfold() {
    text(this.unfold, this.#open.size > 0 ? "Fold all" : "Unfold all");
  }

  /**
   * A row with the program's own texts below it.
   * @param {OutlineRow} row
   * @param {WaterfallRow[]} spans
   */
  #item(row, spans) {
    const span = spans[row.span];
    const details = () => (row.parts.length > 0 ? this.#parts(row, spans) : [facts(span)]);
    const message = brief(span.name, MESSAGE_MAX);
    const isCut = row.level !== null && message !== printable(span.name);
    const content = row.level === null
      ? [named(h("span", { class: row.is_call ? "call" : null }, printable(span.name)), " ", h("span", { class: "faint" }, row.node),
        ...row.notes.map((note) => h("span", { class: "chip" }, printable(note)))), this.#bar({ ...row, from_us: span.from_us })]
      : [named(h("span", { class: `chip ${LEVEL_TONES[row.level] ?? ""}` }, row.level), " ", message), this.#mark(span)];
    const [button, opened] = this.#opener(`row-${span.span}`, content, details);
    const item = h("div", { class: "fall-item" }, button, texts(row, isCut ? span.name : ""), opened);
    item.style.setProperty("--depth", String(row.depth));
    return item;
  }

  /**
   * The rows of a call's spans, each of which opens its attributes.
   * @param {OutlineRow} row
   * @param {WaterfallRow[]} spans
   */
  #parts(row, spans) {
    const { kind, node } = spans[row.span];
    const own = { span: row.span, depth: 1, label: ["client", "producer"].includes(kind) ? `called by ${node}` : "served" };
    return [own, ...row.parts].map(({ span: at, depth, label }) => {
      const span = spans[at];
      const failure = span.status === "ok" ? "" : span.status;
      const content = [named(h("span", { class: "muted" }, label)), this.#bar({ ...span, failure })];
      const part = h("div", { class: "fall-part" }, this.#opener(`span-${span.span}`, content, () => [facts(span)]));
      part.style.setProperty("--depth", String(row.depth + depth));
      return part;
    });
  }

  /**
   * A button, and the details that it opens. They are built only when they are opened.
   * @param {string} id
   * @param {Element[]} content
   * @param {() => Element[]} details
   */
  #opener(id, content, details) {
    const opened = h("div", { id });
    const update = () => {
      attr(button, "aria-expanded", String(this.#open.has(id)));
      fill(opened, this.#open.has(id) ? details() : []);
    };
    const toggle = () => {
      if (!this.#open.delete(id)) this.#open.add(id);
      update();
      this.#nameUnfold();
    };
    const button = h("button", { class: "fall-row", type: "button", "aria-controls": id, onclick: toggle }, content);
    update();
    return [button, opened];
  }

  /**
   * A bar with its duration label, placed after, before or inside it, wherever it fits.
   * @param {Timing} timing
   */
  #bar({ from_us: from, duration_us: duration, duration_text: took, failure, node }) {
    const [left, width] = [(from / this.#end) * 100, Math.max((duration / this.#end) * 100, 0.25)];
    const label = took + (failure ? ` · ${words(failure)}` : "");
    /** @type {Record<string, Value>} */
    let place = { x: percent(left), dx: 7, class: "inside" };
    if (left + width < 70) place = { x: percent(left + width), dx: 7 };
    else if (left > 30) place = { x: percent(left), dx: -7, "text-anchor": "end" };
    const colour = failure ? "fill-bad" : this.colours.get(node);
    return timeline(label,
      s("rect", { class: `bar-rect ${colour}`, x: percent(Math.min(left, 99.6)), y: 8, height: 14, width: percent(width) }),
      s("text", { ...place, y: 19 }, label));
  }

  /**
   * The moment of a log event.
   * @param {WaterfallRow} span
   */
  #mark({ from_us: from, from_text: after, node }) {
    return timeline(`after ${after}`, s("circle", { class: this.colours.get(node), cx: percent((from / this.#end) * 100), cy: 15, r: 3.5 }));
  }
}

/** @param {number} value */
function percent(value) {
  return `${value.toFixed(3)}%`;
}

/**
 * @param {string} label
 * @param {...Element} shapes
 */
function timeline(label, ...shapes) {
  const rules = [0, 25, 50, 75, 100].map((x) => s("line", { class: "rule", x1: `${x}%`, x2: `${x}%`, y1: 0, y2: 30 }));
  return s("svg", { height: 30, role: "img", "aria-label": label }, rules, shapes);
}

/** @param {...(string | Element)} name */
function named(...name) {
  return h("span", { class: "fall-name" }, h("span", { class: "fall-indent" }), h("span", { class: "text" }, name));
}

/**
 * A long message, the cause of a failure, and the program's fields. Those with several lines, such as stacks, come last.
 * @param {OutlineRow} row
 * @param {string} message
 */
function texts({ cause, fields }, message) {
  if (!message && !cause && fields.length === 0) return null;
  const field = (/** @type {[string, string]} */ [name, value]) => h("span", {}, h("span", { class: "faint" }, printable(name), " "), printable(value));
  const short = fields.filter(([, value]) => !value.includes("\n"));
  const blocks = fields.filter(([, value]) => value.includes("\n"));
  return h("div", { class: "fall-texts" }, h("span", { class: "fall-indent" }), h("div", {},
    message ? h("p", {}, printable(message)) : null,
    cause ? h("p", { class: "bad" }, printable(cause)) : null,
    short.length > 0 ? h("p", { class: "fields" }, short.map(field)) : null,
    blocks.map(([name, value]) => h("pre", {}, h("span", { class: "faint" }, printable(name), "\n"), printable(value)))));
}

/** @param {SpanInfo} span */
function facts({ node, kind, status, detail, span, parent, attributes }) {
  const list = [...Object.entries({ node, kind, status, detail, span, parent }), ...Object.entries(attributes)];
  const known = list.filter(([, value]) => value !== null && value !== undefined && value !== "");
  const shown = (/** @type {unknown} */ value) => printable(Array.isArray(value) ? value.join(", ") : String(value));
  return h("dl", { class: "facts fall-detail" }, known.map(([name, value]) => [h("dt", {}, printable(name)), h("dd", {}, shown(value))]));
}
