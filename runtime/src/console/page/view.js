// Renders a service's view. Parts that have not changed keep their elements, and so their focus and selection.

import { actionForm } from "./action.js";
import { filter, narrow } from "./address.js";
import { cached, Figures, fill, h, Keyed, panel, s, text } from "./dom.js";
import { isJson, pretty } from "./json.js";
import { Table } from "./table.js";

/** @import { Action, Cell, View, ViewTable } from "./answers.d.ts" */
/** @import { Column } from "./table.js" */
/** @typedef {ViewTable["rows"][number] & { key: string }} Row */
/**
 * What the page does for its view. `choice` changes when tables must show their new rows at once.
 * @typedef {{ href: (path: string[]) => string, run: (action: Action, given: string) => Promise<void>, refresh: () => void, choice: string }} Host
 */
/** @typedef {[key: unknown, make: () => HTMLElement, update?: (element: HTMLElement) => void]} Part */

/** In the URL, this prefix and a table's title name that table's cursor. */
export const AFTER = "after.";
const TONES = new Set(["muted", "warn", "bad"]);

export class ViewParts {
  element = h("div", { class: "page" });
  figures = new Figures();
  /** @type {Keyed<Part, HTMLElement>} */
  parts = new Keyed(this.element, ([key]) => JSON.stringify(key), ([, make]) => make(), (element, [, , update]) => update?.(element));
  /** @type {WeakMap<HTMLElement, (table: ViewTable) => void>} */
  tables = new WeakMap();

  /** @param {Host} host */
  constructor(host) {
    this.host = host;
  }

  /** @param {View} view */
  show({ notes, fields, lookups, blocks, tables, actions }) {
    const isFigure = (/** @type {[string, Cell]} */ [, { kind, link }]) => kind === "number" && !link;
    const [figures, facts] = [fields.filter(isFigure), fields.filter((field) => !isFigure(field))];
    const [buttons, forms] = [true, false].map((isButton) => actions.filter(({ inputs }) => (inputs.length === 0) === isButton));
    this.figures.show(figures.map(([label, cell]) => [label, formatted(cell), "", toneOf(cell)]));
    /** @type {Part[]} */
    const parts = [];
    if (notes.length > 0) parts.push([notes, () => h("div", { role: "note" }, notes.map((note) => h("p", {}, this.#cell(note))))]);
    if (figures.length > 0) parts.push(["figures", () => this.figures.element]);
    if (facts.length > 0) {
      parts.push([facts, () => h("dl", { class: "facts" }, facts.map(([label, cell]) => [h("dt", {}, label), h("dd", {}, this.#cell(cell))]))]);
    }
    if (lookups.length > 0) parts.push([lookups, () => h("div", { class: "figures" }, lookups.map((lookup) => this.#lookup(...lookup)))]);
    if (buttons.length > 0) parts.push([buttons, () => this.#actions(buttons)]);
    for (const block of blocks) {
      const make = () => panel(block.title, null, h("div", { class: "panel-body" }, h("pre", { class: "answer", tabindex: "0" })));
      parts.push([["block", block.title], make, (element) => text(element.getElementsByTagName("pre")[0], isJson(block.text) ? pretty(block.text) : block.text)]);
    }
    for (const table of tables) parts.push([[table.title, table.columns], () => this.#table(table), (element) => this.tables.get(element)?.(table)]);
    for (const form of forms) parts.push([form, () => panel(form.label, null, h("div", { class: "panel-body" }, actionForm(form, this.host.run)))]);
    this.parts.show(parts);
  }

  /** @param {Cell | undefined} cell */
  #cell(cell) {
    if (!cell) return h("span");
    const value = h(cell.link ? "a" : "span", { class: toneOf(cell), href: cell.link && this.host.href(cell.link) }, formatted(cell));
    return cell.bar ? h("span", {}, value, bar(cell.bar, toneOf(cell))) : value;
  }

  /** @param {Action[]} actions */
  #actions(actions) {
    return h("div", { class: "controls" }, actions.map((action) => actionForm(action, this.host.run)));
  }

  /** @param {string} label @param {string[]} path */
  #lookup(label, path) {
    const input = h("input", { required: true, spellcheck: false });
    const submit = (/** @type {SubmitEvent} */ event) => {
      event.preventDefault();
      location.hash = this.host.href([...path, input.value]);
    };
    return h("form", { class: "controls", onsubmit: submit }, h("label", {}, label, input), h("button", { type: "submit" }, "Open"));
  }

  /** @param {ViewTable} first */
  #table({ title, columns: labels }) {
    /** @type {Column<Row>[]} */
    const columns = labels.map((label, at) => ({
      label,
      value: ({ cells }) => (cells[at]?.kind === "text" ? cells[at].text || null : Number(cells[at]?.order ?? cells[at]?.text)),
      cell: ({ cells }, td) => cached(td, JSON.stringify(cells[at] ?? null), () => this.#cell(cells[at])),
    }));
    columns.push({ label: "", hint: "Actions", cell: ({ actions }, td) => (actions.length > 0 ? cached(td, JSON.stringify(actions), () => this.#actions(actions)) : "") });
    const table = new Table(title, columns, { key: (row) => row.key, sort: [] });
    const [start, next] = ["First page", "Next page"].map((label) => h("button", { type: "button" }, label));
    for (const button of [start, next]) {
      button.addEventListener("click", () => {
        narrow(AFTER + title, button.value, { isStep: true });
        this.host.refresh();
      });
    }
    const pages = h("div", { class: "controls" });
    const element = panel(title, pages, table.element);
    this.tables.set(element, ({ rows, next: cursor, is_searchable }) => {
      [start.disabled, next.disabled, next.value] = [!filter(AFTER + title), cursor === null, cursor ?? ""];
      const isWhole = start.disabled && next.disabled;
      fill(pages, isWhole ? [] : [start, next]);
      // A sorted page would pass for the top of the whole table.
      if (!isWhole) table.sort = [];
      for (const button of element.querySelectorAll("th button")) button.toggleAttribute("disabled", !isWhole);
      columns.forEach((column, at) => {
        column.number = table.heads[at].classList.toggle("number-cell", rows.some(({ cells }) => cells[at]?.kind === "number"));
      });
      table.empty = !isWhole ? "None on this page." : is_searchable && filter("text") ? "Nothing matches the search." : "None.";
      table.show(keyed(rows), this.host.choice);
    });
    return element;
  }
}

/**
 * Identifies rows by their first cell and their actions, so that a button under the pointer keeps its target.
 * @param {ViewTable["rows"]} rows
 */
function keyed(rows) {
  const seen = new Map();
  return rows.map((row) => {
    const key = JSON.stringify([row.cells[0]?.text, row.actions.map((action) => action.arguments)]);
    return { ...row, key: key + seen.set(key, (seen.get(key) ?? 0) + 1).get(key) };
  });
}

/**
 * The round ends of the line keep an instant visible.
 * @param {[start: number, end: number]} thousandths
 * @param {string | null} tone
 */
function bar([start, end], tone) {
  const part = s("line", { class: tone, x1: `${start / 10}%`, x2: `${end / 10}%`, y1: 4, y2: 4 });
  return s("svg", { class: "timeline", "aria-hidden": "true" }, s("rect", { y: 3, width: "100%", height: 2 }), part);
}

/** @param {Cell} cell */
function formatted({ kind, text }) {
  if (kind === "time") return new Date(Number(text)).toLocaleString("sv-SE", { timeZoneName: "shortOffset" });
  return kind === "number" && /^-?\d+$/.test(text) ? BigInt(text).toLocaleString("en-US") : text || "–";
}

/** @param {Cell} cell */
function toneOf({ tone, text }) {
  return text && TONES.has(tone) ? tone : null;
}
