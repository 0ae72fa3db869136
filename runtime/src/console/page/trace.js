// The trace page: a waterfall of one trace's spans on all nodes. If the id is a prefix of several
// traces, the page lists them.

import { waterfalls } from "./ask.js";
import { Figures, fill, h, panel, text } from "./dom.js";
import { clock, count, printable, things } from "./format.js";
import { traceTable } from "./traces.js";
import { Waterfall } from "./waterfall.js";

/** @import { TraceRow, Waterfall as Found } from "./answers.d.ts" */
/** @import { Opened, Page } from "./main.js" */

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function tracePage({ argument }) {
  const figures = new Figures();
  const fall = new Waterfall();
  const title = h("h1", {}, "Trace");
  const crumb = h("span", { class: "mono" });
  const none = h("p", { class: "empty" }, "No node has this trace. Nodes keep traces for a while, and drop the oldest first.");
  const logs = h("a", {}, "Logs of this trace");
  const verdict = h("div", { class: "verdict" });
  const body = panel("Calls", h("div", { class: "controls spaced" }, fall.legend, logs, fall.unfold), fall.list, none);
  const choice = traceTable();
  const several = panel("Choose a trace", null, choice.element);
  const element = h("div", { class: "page" },
    h("div", {}, h("p", { class: "crumb" }, h("a", { href: "#/traces" }, "Traces"), " / ", crumb), title),
    figures.element, verdict, fall.note, body, several);
  let id = argument.trim().toLowerCase();

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const traces = id ? await waterfalls(id, signal) : [];
    body.hidden = traces.length > 1;
    several.hidden = traces.length < 2;
    none.hidden = traces.length > 0;
    text(crumb, id);
    logs.href = `#/logs?trace=${encodeURIComponent(id)}`;
    if (traces.length > 1) {
      text(title, `${things(traces.length, "trace")} begin with ${id}`);
      choice.show(traces.map(summary));
      return;
    }
    if (traces.length === 0) return;
    const [{ rows, took_text: took, outline }] = traces;
    const [first] = rows;
    // Store the full id, in case later traces share the prefix.
    if (id !== first.trace) history.replaceState(null, "", `#/trace/${first.trace}`);
    id = first.trace;
    text(crumb, id);
    text(title, printable(first.name));
    const calls = outline.rows.filter((row) => row.is_call);
    const failed = calls.filter((call) => call.failure).length;
    figures.show([
      ["took", took],
      ["calls", count(calls.length)],
      ["nodes", count(new Set(rows.map((row) => row.node)).size)],
      ["failed", count(failed), "", failed > 0 ? "bad" : null],
      ["began", clock(first.unix_us / 1000)],
    ]);
    const sentences = outline.summary.map(printable);
    if (verdict.textContent !== sentences.join("")) fill(verdict, sentences.map((sentence) => h("p", {}, sentence)));
    fall.show(traces[0]);
  };
  return { title: "Trace", element, refresh };
}

/**
 * A trace as a row of the table of traces.
 * @param {Found} found
 * @returns {TraceRow}
 */
function summary({ rows, took_us, took_text }) {
  const { trace, name, kind, status, detail, unix_us, node, attributes } = rows[0];
  const [service, method] = [name.slice(0, name.lastIndexOf("/")), name.slice(name.lastIndexOf("/") + 1)];
  const outcome = attributes["qmesh.outcome"];
  return {
    trace, service, method, kind, status, detail, unix_us, duration_us: took_us, duration_text: took_text, node, peer: null,
    outcome: typeof outcome === "string" ? outcome : null, nodes: [...new Set(rows.map((row) => row.node))],
  };
}
