// The supervision tree of a node, with collapsible branches.

import { attr, h, level, text } from "./dom.js";
import { search } from "./filters.js";
import { count, tone } from "./format.js";
import { scroller } from "./scroll.js";
import { Rows } from "./steady.js";

/** @import { ActorRow, EndpointRow, Waiting } from "./answers.d.ts" */
/**
 * An actor and its children. A branch without an actor groups several actors of one kind.
 * @typedef {{ path: string, name: string, actor?: ActorRow, children: Branch[] }} Branch
 */
/**
 * @typedef {object} Row
 * @property {string} path
 * @property {string} name
 * @property {number} depth
 * @property {ActorRow} [actor]
 * @property {number} children
 * @property {boolean} isFolded
 * @property {Waiting[]} waits
 * @property {EndpointRow} [queue]
 */

/** Above this many leaf children of one kind, they are grouped in one row. */
const ALIKE_MAX = 5;
const ROWS_MAX = 400;
/** Waits longer than this are highlighted. */
const LONG_MS = 1000;
/** @type {[label: string, name?: string][]} */
const COLUMNS = [
  ["Actor"], ["State"], ["Restarts", "number-cell"], ["Queue", "number-cell"], ["Longest wait", "number-cell"], ["Waits for"], ["Last failure", "muted"],
];

export class ActorTree {
  /** The branches that the user collapsed or expanded, by path. @type {Map<string, boolean>} */
  folded = new Map();
  /** The paths of the healthy internal services. @type {Set<string>} */
  foldable = new Set();
  /** @type {[ActorRow[], Waiting[], Map<string, EndpointRow>]} */
  #last = [[], [], new Map()];
  /** @type {WeakMap<Element, Row>} */
  #rowOf = new WeakMap();

  constructor() {
    this.filter = search("Filter actors", () => this.show(...this.#last));
    const body = h("tbody");
    const heads = COLUMNS.map(([label, name]) => h("th", { scope: "col", class: name }, label));
    const table = h("table", { "aria-label": "Actors" }, h("thead", {}, h("tr", {}, heads)), body);
    this.more = h("p", { class: "more faint" });
    this.element = h("div", {}, scroller("Actors", table), this.more);
    /** @type {Rows<Row, HTMLTableRowElement>} */
    this.list = new Rows(body, (row) => row.path, () => this.#make(), (tr, row) => this.#update(tr, row));
  }

  /**
   * @param {ActorRow[]} actors
   * @param {Waiting[]} waits The calls that handlers of this node wait for.
   * @param {Map<string, EndpointRow>} queues by service
   */
  show(actors, waits, queues) {
    this.#last = [actors, waits, queues];
    const rows = this.#rows(actors).map((row) => {
      if (row.actor?.kind !== "service") return row;
      const service = row.path.replace(/^node\/service\//, "");
      return { ...row, waits: waits.filter((wait) => wait.from === service), queue: queues.get(service) };
    });
    this.list.show(rows.slice(0, ROWS_MAX), JSON.stringify([this.filter.value, ...this.folded]));
    this.more.hidden = rows.length <= ROWS_MAX;
    text(this.more, `${count(rows.length - ROWS_MAX)} more: fold some rows, or filter.`);
  }

  /**
   * The visible rows: the children of expanded parents, or the filter's matches with their ancestors.
   * @param {ActorRow[]} actors
   */
  #rows(actors) {
    const wanted = this.filter.value.trim().toLowerCase();
    /** @type {Row[]} */
    const rows = [];
    const walk = (/** @type {Branch} */ { path, name, actor, children }, /** @type {number} */ depth) => {
      const isFolded = !wanted && children.length > 0 && (this.folded.get(path) ?? (!actor || actor.kind === "connection"));
      rows.push({ path, name, depth, actor, children: children.length, isFolded, waits: [] });
      if (!isFolded) for (const child of children) walk(child, depth + 1);
    };
    for (const root of branches(actors)) {
      const found = wanted ? matching(root, wanted) : withInternalGroup(gathered(root), this.foldable);
      if (found) walk(found, 0);
    }
    return rows;
  }

  #make() {
    const toggle = h("button", { type: "button" });
    const inside = [
      h("span", { class: "tree-name" }, h("span"), toggle, h("span", { class: "text" }), h("span", { class: "faint" })),
      h("span", { class: "state" }, h("span"), h("span")),
    ];
    const tr = h("tr", {}, COLUMNS.map(([label, name], at) => h("td", { class: name, "data-label": label }, inside[at])));
    toggle.addEventListener("click", () => {
      const row = this.#rowOf.get(tr);
      if (row) this.folded.set(row.path, !row.isFolded);
      this.show(...this.#last);
    });
    return tr;
  }

  /**
   * @param {HTMLTableRowElement} tr
   * @param {Row} row
   */
  #update(tr, row) {
    this.#rowOf.set(tr, row);
    const { actor, children, isFolded } = row;
    const [name, state, restarts, depth, oldest, waits, failed] = tr.cells;
    const [indent, toggle, label, folded] = name.children[0].children;
    attr(indent, "class", row.depth > 0 ? level(row.depth) : null);
    attr(toggle, "class", children > 0 ? null : "leaf");
    attr(toggle, "disabled", children === 0 ? "" : null);
    text(toggle, children > 0 ? (isFolded ? "▸" : "▾") : "");
    attr(toggle, "aria-expanded", children > 0 ? String(!isFolded) : null);
    attr(toggle, "aria-label", children > 0 ? `Children of ${row.name}` : null);
    text(label, row.name);
    text(folded, isFolded ? count(children) : "");
    const [dot, word] = state.children[0].children;
    attr(dot, "class", actor ? `dot ${tone(actor.doing)}` : null);
    text(word, actor?.doing);
    attr(state.children[0], "hidden", actor ? null : "");
    const isRestarted = (actor?.restarts ?? 0) > 0;
    text(restarts, actor && isRestarted ? count(actor.restarts) : "");
    attr(restarts, "class", `number-cell ${isRestarted ? "warn" : ""}`);
    const capacity = row.queue ? ` of ${count(row.queue.capacity)}` : "";
    text(depth, typeof actor?.queue_depth === "number" ? `${count(actor.queue_depth)}${capacity}` : "");
    text(oldest, actor?.queue_depth ? actor.oldest_text : "");
    attr(oldest, "class", `number-cell ${(actor?.oldest_ms ?? 0) > LONG_MS ? "warn" : ""}`);
    text(waits, waitsFor(row));
    text(failed, actor?.last_failure);
  }
}

/** @param {Row} row */
function waitsFor({ waits, queue }) {
  const calls = waits.slice(0, 3).map((wait) => `${wait.service}/${wait.method}${wait.node ? ` on ${wait.node}` : ""}, ${wait.for_text}`);
  if (waits.length > 3) calls.push(`${waits.length - 3} more`);
  if (calls.length === 0 && queue?.held_up) calls.push(`its other calls to end, so that ${queue.held_up} can run`);
  return calls.join("; ");
}

/**
 * Builds the roots of the tree. Actors arrive in tree order, each after its parent.
 * @param {ActorRow[]} actors
 */
function branches(actors) {
  /** @type {Branch[]} */
  const roots = [];
  /** The last branch of each depth. @type {Branch[]} */
  const above = [];
  for (const actor of actors) {
    /** @type {Branch} */
    const branch = { path: actor.path, name: actor.name, actor, children: [] };
    above.length = actor.depth;
    (above.at(-1)?.children ?? roots).push(branch);
    above.push(branch);
  }
  return roots;
}

/**
 * The actors whose path contains the text, with their ancestors.
 * @param {Branch} branch
 * @param {string} wanted
 * @returns {Branch | null}
 */
function matching(branch, wanted) {
  const children = branch.children.flatMap((child) => matching(child, wanted) ?? []);
  return children.length > 0 || branch.path.toLowerCase().includes(wanted) ? { ...branch, children } : null;
}

/**
 * Groups many children of one kind under their own branch.
 * @param {Branch} branch
 * @returns {Branch}
 */
function gathered({ children, ...branch }) {
  const kindOf = (/** @type {Branch} */ child) => child.name.split("/")[0];
  const leaves = children.filter((child) => child.children.length === 0 && child.actor?.kind !== "service");
  const many = [...Map.groupBy(leaves, kindOf)].filter(([, alike]) => alike.length > ALIKE_MAX);
  const taken = new Set(many.flatMap(([, alike]) => alike));
  const others = children.filter((child) => !taken.has(child)).map(gathered);
  const gathering = many.map(([kind, alike]) => ({ path: `${branch.path}/${kind}`, name: kind, children: alike }));
  return { ...branch, children: [...others, ...gathering] };
}

/**
 * Moves the healthy internal services to a last branch of their own.
 * @param {Branch} root
 * @param {Set<string>} foldable
 * @returns {Branch}
 */
function withInternalGroup(root, foldable) {
  const internal = root.children.filter((child) => foldable.has(child.path));
  if (internal.length === 0) return root;
  const group = { path: `${root.path}/internal services`, name: "internal services", children: internal };
  return { ...root, children: [...root.children.filter((child) => !foldable.has(child.path)), group] };
}
