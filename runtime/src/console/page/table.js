// A table that can be sorted by any column, and whose cells change in place.

import { attr, fill, h, text } from "./dom.js";
import { count, things } from "./format.js";
import { scroller } from "./scroll.js";
import { Rows } from "./steady.js";

/** Rows shown initially. A button reveals the rest. */
const SHOWN = 100;

/** @typedef {string | number | null | undefined} Sorted */
/**
 * A string, an element, or a string with its class.
 * @typedef {string | Element | [words: string | null | undefined, tone: string | null | undefined]} Cell
 */
/**
 * `value` is what the column sorts by; without it, the column sorts by the text of its cells.
 * `hint` names a column for screen readers that has no visible label.
 * @template Row
 * @typedef {object} Column
 * @property {string} label
 * @property {(row: Row) => Sorted} [value]
 * @property {(row: Row, td: HTMLTableCellElement) => Cell} cell
 * @property {boolean} [number]
 * @property {string} [hint]
 */
/**
 * The sort columns, each with whether it is descending. Later columns break ties.
 * @typedef {[column: number, isDown: boolean][]} Order
 */

/** @template Row */
export class Table {
  /** @type {Row[]} */
  rows = [];
  choice = "";
  showsAll = false;
  /** Selects the healthy internal services. They come last, and only on request. @type {(row: Row) => boolean} */
  isFoldable = () => false;
  foldedNoun = "internal service";
  #isUnfolded = false;
  /** The row of each `tr`. @type {WeakMap<HTMLTableRowElement, Row>} */
  #rowOf = new WeakMap();
  /** A hidden cell, used to get the text of cells for comparison. */
  #spare = h("td");

  /**
   * @param {string} label
   * @param {Column<Row>[]} columns
   * @param {object} options
   * @param {(row: Row) => string} options.key
   * @param {(row: Row) => string} [options.open] The address that a click on a row opens.
   * @param {Order} [options.sort]
   * @param {string} [options.empty] What is said where there are no rows.
   * @param {number} [options.shown]
   */
  constructor(label, columns, { key, open, sort = [[0, false]], empty = "Nothing yet.", shown = SHOWN }) {
    this.columns = columns;
    this.open = open;
    this.sort = sort;
    this.empty = empty;
    this.shown = shown;
    this.heads = columns.map((column, at) => this.#head(column, at));
    const body = h("tbody");
    this.scroll = scroller(label, h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, this.heads)), body));
    this.none = h("p", { class: "empty" });
    this.rest = h("button", { class: "quiet", type: "button", onclick: () => this.#showAll() });
    this.more = h("div", { class: "more" }, this.rest);
    this.unfold = h("button", { class: "quiet", type: "button", onclick: () => this.#toggleFold() });
    this.fold = h("div", { class: "more" }, this.unfold);
    // Whether there are rows is unknown until the first response.
    for (const part of [this.scroll, this.none, this.more, this.fold]) part.hidden = true;
    this.element = h("div", {}, this.scroll, this.none, this.more, this.fold);
    /** @type {Rows<Row, HTMLTableRowElement>} */
    this.list = new Rows(body, key, () => this.#make(), (tr, row) => this.#update(tr, row));
  }

  /**
   * @param {Row[]} rows
   * @param {string} choice The filter of the rows. When it changes, the table is updated at
   * once, even while it is held.
   */
  show(rows, choice = "") {
    this.rows = rows;
    this.choice = choice;
    const own = this.#sorted(rows.filter((row) => !this.isFoldable(row)));
    const internal = this.#sorted(rows.filter(this.isFoldable));
    const canFold = !choice && own.length > 0 && internal.length > 0;
    const sorted = canFold && !this.#isUnfolded ? own : [...own, ...internal];
    this.fold.hidden = !canFold;
    text(this.unfold, canFold ? `${this.#isUnfolded ? "Hide" : "Show"} ${things(internal.length, this.foldedNoun)}` : "");
    this.list.show(this.showsAll ? sorted : sorted.slice(0, this.shown), JSON.stringify([choice, this.sort, this.showsAll, this.#isUnfolded]));
    const listed = this.list.items.length;
    this.scroll.hidden = listed === 0;
    this.none.hidden = listed > 0;
    text(this.none, this.empty);
    this.more.hidden = this.showsAll || sorted.length <= this.shown;
    text(this.rest, `Show all ${count(sorted.length)}`);
    const [first, isDown] = this.sort[0] ?? [];
    this.heads.forEach((head, at) => attr(head, "aria-sort", at === first ? (isDown ? "descending" : "ascending") : null));
  }

  /** @param {Row[]} rows */
  #sorted(rows) {
    const known = rows.map((row) => ({ row, values: this.sort.map(([at]) => this.#value(row, this.columns[at])) }));
    known.sort((one, other) => this.sort.reduce(
      (found, [, isDown], at) => found || compare(one.values[at], other.values[at]) * (isDown ? -1 : 1), 0));
    return known.map(({ row }) => row);
  }

  /**
   * @param {Row} row
   * @param {Column<Row>} column
   * @returns {Sorted}
   */
  #value(row, column) {
    if (column.value) return column.value(row);
    const cell = column.cell(row, this.#spare);
    if (cell instanceof Element) return cell.textContent;
    return Array.isArray(cell) ? cell[0] : cell;
  }

  #toggleFold() {
    this.#isUnfolded = !this.#isUnfolded;
    this.show(this.rows, this.choice);
  }

  #showAll() {
    this.showsAll = true;
    this.show(this.rows, this.choice);
  }

  /**
   * @param {Column<Row>} column
   * @param {number} at
   */
  #head(column, at) {
    const sort = () => {
      const [first, isDown] = this.sort[0] ?? [];
      const others = this.sort.filter(([other]) => other !== at);
      this.sort = /** @type {Order} */ ([[at, first === at ? !isDown : Boolean(column.number)], ...others]);
      this.show(this.rows, this.choice);
    };
    const button = h("button", { type: "button", onclick: sort }, column.label);
    return h("th", { class: classOf(column), scope: "col" }, column.label ? button : h("span", { class: "hidden" }, column.hint));
  }

  #make() {
    const tr = h("tr", {}, this.columns.map((column) => h("td", { class: classOf(column), "data-label": column.label })));
    const { open } = this;
    if (!open) return tr;
    tr.classList.add("opens");
    tr.addEventListener("click", ({ target }) => {
      const row = this.#rowOf.get(tr);
      const isOwnClick = target instanceof Element && target.closest("a, button");
      if (row && !isOwnClick && !getSelection()?.toString()) location.hash = open(row);
    });
    return tr;
  }

  /**
   * @param {HTMLTableRowElement} tr
   * @param {Row} row
   */
  #update(tr, row) {
    this.#rowOf.set(tr, row);
    this.columns.forEach((column, at) => {
      const td = tr.cells[at];
      const cell = column.cell(row, td);
      const [content, tone] = Array.isArray(cell) ? cell : [cell, null];
      if (content instanceof Element) fill(td, content);
      else if (at === 0 && this.open) link(td, content, this.open(row));
      else text(td, content);
      attr(td, "class", [classOf(column), tone].filter(Boolean).join(" ") || null);
    });
  }
}

/**
 * @param {HTMLTableCellElement} td
 * @param {string | null | undefined} content
 * @param {string} href
 */
function link(td, content, href) {
  let a = td.firstChild;
  if (!(a instanceof HTMLAnchorElement)) {
    a = h("a");
    td.replaceChildren(a);
  }
  attr(/** @type {HTMLAnchorElement} */ (a), "href", href);
  text(a, content);
}

/** @param {{ number?: boolean }} column */
function classOf(column) {
  return column.number ? "number-cell" : null;
}

/**
 * @param {Sorted} one
 * @param {Sorted} other
 */
function compare(one, other) {
  if (typeof one === "number" || typeof other === "number") return Number(one ?? -1) - Number(other ?? -1);
  return String(one ?? "").localeCompare(String(other ?? ""), "en", { numeric: true });
}
