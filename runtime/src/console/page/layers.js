// Lays a directed graph out in columns, so that its arrows point from left to right. Only an arrow that
// closes a cycle points back.

/** @typedef {{ from: string, to: string }} Arrow */
/**
 * A place in a column: for the vertex `name`, or, without a name, for an arrow that passes the column.
 * @typedef {{ name: string | null, column: number, row: number, before: Slot[], after: Slot[] }} Slot
 */

/** How often the columns are reordered to reduce crossings. */
const SWEEPS = 4;

/**
 * Returns the columns, and for each arrow the slots that it visits, from its start to its end. The result
 * depends only on the names and the arrows, so a refresh moves nothing.
 * @param {string[]} names
 * @param {Arrow[]} arrows Between different vertices.
 * @returns {{ columns: Slot[][], routes: Slot[][] }}
 */
export function layers(names, arrows) {
  const ranks = ranked(names.toSorted(), arrows);
  /** @type {Slot[][]} */
  const columns = Array.from({ length: Math.max(-1, ...ranks.values()) + 1 }, () => []);
  const add = (/** @type {string | null} */ name, /** @type {number} */ column) => {
    /** @type {Slot} */
    const slot = { name, column, row: columns[column].length, before: [], after: [] };
    columns[column].push(slot);
    return slot;
  };
  const slots = new Map(names.toSorted().map((name) => [name, add(name, ranks.get(name) ?? 0)]));
  const routes = arrows.map(({ from, to }) => {
    const [start, end] = /** @type {Slot[]} */ ([slots.get(from), slots.get(to)]);
    const [left, right] = start.column < end.column ? [start, end] : [end, start];
    const passed = Array.from({ length: right.column - left.column - 1 }, (_, at) => add(null, left.column + 1 + at));
    const route = [left, ...passed, right];
    route.slice(1).forEach((slot, at) => {
      slot.before.push(route[at]);
      route[at].after.push(slot);
    });
    return left === start ? route : route.reverse();
  });
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    for (const column of columns.toReversed()) reorder(column, "after");
    for (const column of columns) reorder(column, "before");
  }
  return { columns, routes };
}

/**
 * The column of each vertex: the length of the longest path to it, without the arrows that close cycles.
 * @param {string[]} names
 * @param {Arrow[]} arrows
 */
function ranked(names, arrows) {
  const outgoing = Map.groupBy(arrows, ({ from }) => from);
  const targets = (/** @type {string} */ name) => (outgoing.get(name) ?? []).map(({ to }) => to).sort();
  const [called, seen] = [new Set(arrows.map(({ to }) => to)), new Set()];
  /** Each vertex before those that it reaches, except within a cycle. @type {string[]} */
  const order = [];
  const visit = (/** @type {string} */ name) => {
    if (seen.has(name)) return;
    seen.add(name);
    targets(name).forEach(visit);
    order.unshift(name);
  };
  [...names.filter((name) => !called.has(name)), ...names].forEach(visit);
  /** @type {Map<string, number>[]} */
  const [ranks, least] = [new Map(), new Map()];
  for (const name of order) {
    const rank = least.get(name) ?? 0;
    ranks.set(name, rank);
    for (const target of targets(name)) least.set(target, Math.max(least.get(target) ?? 0, rank + 1));
  }
  return ranks;
}

/**
 * Sorts a column by the mean row of each slot's neighbours on one side.
 * @param {Slot[]} column
 * @param {"before" | "after"} side
 */
function reorder(column, side) {
  const mean = (/** @type {Slot} */ slot) => (slot[side].length > 0 ? slot[side].reduce((sum, { row }) => sum + row, 0) / slot[side].length : slot.row);
  column.sort((one, other) => mean(one) - mean(other));
  column.forEach((slot, row) => Object.assign(slot, { row }));
}
