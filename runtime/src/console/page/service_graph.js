// The graph of services: callers on the left, and the services that they call on the right.

import { attr, h, Keyed, s, text } from "./dom.js";
import { fitted, widthOf } from "./fit.js";
import { orNone, perSecond, printable, things } from "./format.js";
import { layers } from "./layers.js";
import { failedText, isFailing } from "./loads.js";
import { scroller } from "./scroll.js";

/** @import { ServiceRow } from "./answers.d.ts" */
/** @import { Dependency } from "./dependencies.js" */
/** @import { Point } from "./labels.js" */
/** @import { Slot } from "./layers.js" */
/** @import { Traffic } from "./traffic.js" */
/** @typedef {Point & { name: string, width: number, row: ServiceRow | undefined, isService: boolean }} Card */
/** @typedef {{ from: string, to: string, path: string, tip: string, kind: string }} Arrow */

/** Sizes in pixels. An arrow that passes a column takes a `lane` in it. */
const CARD = { height: 48, least: 150, most: 240 };
const GAP = { least: 48, most: 130, down: 16, lane: 6, edge: 8 };
const NAME = "600 13px";
const BESIDE_NAME = 27 + 10;
/** Maximum arrows. Further ones are counted. */
const ARROWS_MAX = 300;

export class ServiceGraph {
  #showsInternal = false;
  /** The hovered card. @type {string | null} */
  #near = null;
  /** @type {[Dependency[], Traffic] | null} */
  #last = null;

  constructor() {
    /** @type {Keyed<Arrow, SVGGElement>} */
    this.arrows = new Keyed(s("g"), ({ from, to }) => `${from}\n${to}`, () => s("g", {}, s("title"), s("path"), s("path")), (group, arrow) => this.#updateArrow(group, arrow));
    /** @type {Keyed<Card, SVGAElement>} */
    this.cards = new Keyed(s("g"), ({ name }) => name, (card) => this.#makeCard(card), updateCard);
    this.svg = s("svg", { class: "graph of-services", role: "group", "aria-label": "Services, and the calls between them" }, this.arrows.parent, this.cards.parent);
    this.none = h("p", { class: "empty" }, "No service has been called yet.");
    this.more = h("p", { class: "faint" });
    this.toggle = h("button", { class: "quiet", type: "button", hidden: true, onclick: () => this.#toggleInternal() });
    this.element = h("div", {}, scroller("The graph of services", this.svg), this.none, this.more);
  }

  /**
   * @param {Dependency[]} all
   * @param {Traffic} traffic
   */
  show(all, traffic) {
    this.#last = [all, traffic];
    const internal = new Set(all.map(({ to }) => to).filter((name) => traffic.isFoldable(name)));
    const wanted = all.filter(({ to }) => this.#showsInternal || !internal.has(to));
    const shown = wanted.slice(0, ARROWS_MAX);
    this.toggle.hidden = internal.size === 0;
    text(this.toggle, `${this.#showsInternal ? "Hide" : "Show"} ${things(internal.size, "internal service")}`);
    text(this.more, wanted.length > shown.length ? `The graph leaves out ${things(wanted.length - shown.length, "arrow")}.` : "");
    this.none.hidden = shown.length > 0;
    const names = [...new Set(shown.flatMap(({ from, to }) => [from, to]))];
    const between = shown.filter(({ from, to }) => from !== to);
    const { columns, routes } = layers(names, between);
    const width = clamp(Math.max(0, ...names.map((name) => widthOf(name, NAME))) + BESIDE_NAME, CARD);
    const places = this.#place(columns, width);
    const at = (/** @type {Slot} */ slot) => /** @type {Point} */ (places.get(slot));
    const called = new Set(all.map(({ to }) => to));
    this.cards.show(columns.flat().flatMap(({ name }, index, slots) => {
      const row = traffic.service(name ?? "");
      return name === null ? [] : [{ name, width, row, isService: row !== undefined || called.has(name), ...at(slots[index]) }];
    }));
    this.arrows.show(between.map((arrow, index) => ({ ...arrow, kind: kindOf(arrow, traffic), ...drawn(routes[index].map(at), width) })));
  }

  /**
   * Sizes the drawing, and returns the middle of each slot.
   * @param {Slot[][]} columns
   * @param {number} card
   */
  #place(columns, card) {
    const room = (this.element.clientWidth || 900) - 2 * GAP.edge - columns.length * card;
    const gap = clamp(Math.floor(room / Math.max(columns.length - 1, 1)), GAP);
    const heightOf = (/** @type {Slot} */ { name }) => (name === null ? GAP.lane : CARD.height) + GAP.down;
    const heights = columns.map((column) => column.reduce((sum, slot) => sum + heightOf(slot), 0));
    const height = Math.max(0, ...heights);
    attr(this.svg, "width", Math.max(0, columns.length * (card + gap) - gap + 2 * GAP.edge));
    attr(this.svg, "height", height);
    /** @type {Map<Slot, Point>} */
    const places = new Map();
    columns.forEach((column, at) => {
      let top = (height - heights[at]) / 2;
      for (const slot of column) {
        places.set(slot, { x: GAP.edge + at * (card + gap) + card / 2, y: top + heightOf(slot) / 2 });
        top += heightOf(slot);
      }
    });
    return places;
  }

  #toggleInternal() {
    this.#showsInternal = !this.#showsInternal;
    if (this.#last) this.show(...this.#last);
  }

  /**
   * Shows only the arrows of one card.
   * @param {string | null} name
   */
  #pointAt(name) {
    this.#near = name;
    this.svg.classList.toggle("is-looking", name !== null);
    if (this.#last) this.show(...this.#last);
  }

  /** @param {Card} card */
  #makeCard({ name }) {
    const [enter, leave] = [() => this.#pointAt(name), () => this.#pointAt(null)];
    return s("a", { onpointerenter: enter, onpointerleave: leave, onfocus: enter, onblur: leave }, s("title"),
      s("rect", { height: CARD.height, rx: 9 }), s("circle", { class: "node-dot", cx: 16, cy: 16, r: 5 }),
      s("text", { class: "name", x: 27, y: 20.5 }), s("text", { class: "small", x: 12, y: 38 }));
  }

  /**
   * @param {SVGGElement} group
   * @param {Arrow} arrow
   */
  #updateArrow(group, { from, to, path, tip, kind }) {
    const [title, line, head] = group.children;
    const near = [from, to].includes(this.#near ?? "") ? "near" : "";
    text(title, printable(`${from} → ${to}`));
    attr(line, "class", `call ${kind} ${near}`);
    attr(line, "d", path);
    attr(head, "class", `tip ${kind} ${near}`);
    attr(head, "d", tip);
  }
}

/**
 * @param {number} value
 * @param {{ least: number, most: number }} limits
 */
function clamp(value, { least, most }) {
  return Math.min(Math.max(Math.ceil(value), least), most);
}

/**
 * The class of an arrow. The calls of a worker process have no rates of their own, so they take those of their target.
 * @param {Dependency} arrow
 * @param {Traffic} traffic
 */
function kindOf({ from, to, loads }, traffic) {
  const known = loads.length > 0 || /^(node|client)\//.test(from) ? loads : [traffic.service(to)?.called];
  if (known.some(isFailing)) return "failing";
  return known.some((load) => load && load.rate > 0) ? "" : "still";
}

/**
 * The line through the middles of a route's slots, from the edge of one card to that of the other, and its head.
 * @param {Point[]} middles
 * @param {number} card
 */
function drawn(middles, card) {
  const way = Math.sign(middles[1].x - middles[0].x);
  // An arrow that points back runs lower, so that it does not hide the opposite one.
  const [half, drop] = [(way * card) / 2, way < 0 ? 10 : 0];
  const stretches = middles.slice(1).map((next, at) => {
    const [start, end] = [middles[at].x + half, next.x - half - way * 8];
    const [middle, from, to] = [(start + end) / 2, middles[at].y + drop, next.y + drop];
    return `${at === 0 ? "M" : "L"}${start} ${from}C${middle} ${from} ${middle} ${to} ${end} ${to}`;
  });
  const { x, y } = middles[middles.length - 1];
  return { path: stretches.join(""), tip: `M${x - half - way} ${y + drop}l${-way * 9} -4v8Z` };
}

/**
 * @param {SVGAElement} a
 * @param {Card} card
 */
function updateCard(a, { name, width, row, isService, x, y }) {
  const [title, rect, , label, load] = a.children;
  const node = name.startsWith("node/") ? `#/node/${encodeURIComponent(name.slice("node/".length))}` : null;
  const isDown = isService && !row?.endpoints.length;
  const state = isDown ? "no instance" : isService ? summary(row) : node ? "its main program" : "a caller";
  const tone = isDown || isFailing(row?.called) ? "bad" : isService ? "good" : "faint";
  attr(a, "href", isService ? `#/service/${encodeURIComponent(name)}` : node);
  attr(a, "transform", `translate(${x - width / 2} ${y - CARD.height / 2})`);
  attr(a, "class", `card is-${tone}`);
  attr(a, "aria-label", `${name}: ${state}`);
  attr(rect, "width", width);
  text(title, printable(`${name}: ${state}`));
  text(label, fitted(printable(name), width - BESIDE_NAME, NAME));
  text(load, state);
}

/** @param {ServiceRow | undefined} row */
function summary(row) {
  if (!row || row.called.rate === 0) return "idle";
  const { called } = row;
  return `${perSecond(called.rate_text)} · ${isFailing(called) ? `${failedText(called)} failed` : `p99 ${orNone(called.p99_text)}`}`;
}
