// Turns the rows of a history into the bars of charts, each linked to its traces.

import { count, things } from "./format.js";

/** @import { Bar } from "./chart.js" */
/** @import { BacklogRow, CallPoint, History } from "./histories.d.ts" */
/** @typedef {{ service?: string, method?: string, key?: string }} Subject */

/**
 * The address of the Traces page with these filters. Empty ones are left out.
 * @param {Record<string, string | number | undefined>} filters
 */
export function tracesAddress(filters) {
  const given = Object.entries(filters).filter(([, value]) => value).map(([name, value]) => [name, String(value)]);
  return `#/traces?${new URLSearchParams(given)}`;
}

/**
 * The bars of the charts of calls, failures and latency.
 * @param {History} history
 * @param {CallPoint[]} points
 * @param {Subject} subject
 * @returns {Record<"calls" | "failed" | "latency", Bar[]>}
 */
export function callBars({ step_ms: step, to_unix_ms: now, slow_us: slow }, points, subject) {
  /** @type {(point: CallPoint, outcome: string) => string} */
  const traces = ({ unix_ms, p99_us }, outcome) =>
    // A call that ended in this step may have started before it.
    tracesAddress({ ...subject, outcome, from: unix_ms - Math.ceil((p99_us ?? 0) / 1000), to: unix_ms + step });
  return {
    calls: points.map((point) => {
      // The last step is not over. Its first moments say little about the rate.
      const value = point.calls / (Math.min(step, Math.max(now - point.unix_ms, step / 4)) / 1000);
      const top = `${count(Number(value.toPrecision(2)))}/s`;
      return { unix_ms: point.unix_ms, value, top, text: `${top}, ${things(point.calls, "call")}`, href: traces(point, "any") };
    }),
    failed: points.map((point) => ({
      unix_ms: point.unix_ms, value: point.failed, top: `${count(point.failed)} in ${step / 1000} s`,
      text: `${count(point.failed)} failed, ${count(point.calls)} started`, href: traces(point, "failed"),
    })),
    latency: points.map((point) => ({
      unix_ms: point.unix_ms, value: point.p99_us ?? 0, inner: point.p50_us ?? 0, top: point.p99_text ?? "",
      text: `p50 ${point.p50_text}, p99 ${point.p99_text}`, href: traces(point, (point.p99_us ?? 0) > slow ? "" : "any"),
    })),
  };
}

/**
 * @param {History} history
 * @param {BacklogRow} row
 * @returns {Bar[]}
 */
export function backlogBars({ step_ms: step }, { service, queue, points }) {
  return points.map(({ unix_ms, depth, oldest_text }) => {
    const top = things(depth, queue ? "message" : "call");
    const href = tracesAddress({ service, outcome: "any", from: unix_ms, to: unix_ms + step });
    return { unix_ms, value: depth, top, text: `${top}, the oldest for ${oldest_text}`, href };
  });
}
