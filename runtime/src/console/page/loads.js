// The columns shared by all tables of calls.

import { attr } from "./dom.js";
import { count, orNone, perSecond } from "./format.js";

/** @import { Calls } from "./answers.d.ts" */
/** @import { Column, Order } from "./table.js" */
/** @typedef {Calls | null | undefined} Load Missing while there are no rates yet. */

/** Error rates above this are shown in red. */
const FAILED_SHARE = 0.001;

/** @param {Load} load */
export function isFailing(load) {
  return (load?.errors ?? 0) > FAILED_SHARE;
}

/**
 * The fraction of calls that failed, or null if there were no calls.
 * @param {Load} load
 */
export function failedShare(load) {
  return load && load.rate > 0 ? load.errors : null;
}

/** @param {Load} load */
export function failedText(load) {
  return orNone(failedShare(load) === null ? null : load?.errors_text);
}

/**
 * @template Row
 * @param {(row: Row) => Load} of
 * @returns {Column<Row>[]}
 */
export function loadColumns(of, { inFlight = false } = {}) {
  /** @type {Column<Row>["cell"]} */
  const failed = (row, td) => {
    attr(td, "title", of(row)?.failed_text);
    return [failedText(of(row)), isFailing(of(row)) ? "bad" : null];
  };
  /** @type {Column<Row>} */
  const underWay = { label: "In flight", value: (row) => of(row)?.in_flight, cell: (row) => count(of(row)?.in_flight ?? 0), number: true };
  return [
    { label: "Rate", value: (row) => of(row)?.rate, cell: (row) => perSecond(of(row)?.rate_text), number: true },
    { label: "Failed", value: (row) => failedShare(of(row)), cell: failed, number: true },
    { label: "p50", value: (row) => of(row)?.p50_us, cell: (row) => orNone(of(row)?.p50_text), number: true },
    { label: "p99", value: (row) => of(row)?.p99_us, cell: (row) => orNone(of(row)?.p99_text), number: true },
    ...(inFlight ? [underWay] : []),
  ];
}

/**
 * The sort order if these columns start at index `first`: by error rate, then by call rate.
 * @param {number} first
 * @returns {Order}
 */
export function gravest(first) {
  return [[first + 1, true], [first, true]];
}
