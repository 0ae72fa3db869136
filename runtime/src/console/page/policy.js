// The policy page: the file in force, the nodes that obey it, and each canary beside its stable version.

import { get } from "./ask.js";
import { Comparison } from "./comparison.js";
import { Facts, h, Keyed, panel, text } from "./dom.js";
import { clock, count, day, few } from "./format.js";
import { Table } from "./table.js";

/** @import { CanaryFigures, CanaryStatus, PolicyStatus } from "./answers.d.ts" */
/** @import { Page } from "./main.js" */
/** @import { Column } from "./table.js" */
/** @typedef {{ node: string, why: string }} Behind */

/** @type {WeakMap<Element, (canary: CanaryStatus) => void>} */
const updates = new WeakMap();

/** @returns {Page} */
export function policyPage() {
  const [facts, source, canaries] = [new Facts(), h("pre", { class: "answer", tabindex: 0 }), h("div", { class: "page" })];
  /** @type {Keyed<CanaryStatus, HTMLElement>} */
  const panels = new Keyed(canaries, ({ service, version }) => `${service} ${version}`, canaryPanel,
    (element, canary) => updates.get(element)?.(canary));
  /** @type {Column<Behind>[]} */
  const columns = [{ label: "Node", cell: (row) => [row.node, "name"] }, { label: "Reason", cell: (row) => [row.why, "warn"] }];
  const behind = new Table("Nodes that do not obey it", columns, { key: (row) => row.node, sort: [[0, false]] });
  const behindPanel = panel("Nodes that do not obey it", null, behind.element);
  const hint = h("span", { class: "muted" }, "qmesh policy apply changes it, and qmesh policy undo restores the one before.");
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Policy"), hint)),
    canaries, behindPanel, panel("Policy in force", null, h("div", { class: "panel-body stack" }, facts.element, source)));

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const status = await get("policy_status", "policy_status", signal);
    const rows = Object.entries({ ...status.lagging, ...status.too_old }).map(([node, why]) => ({ node, why }));
    behind.show(rows);
    behindPanel.hidden = rows.length === 0;
    canaries.hidden = status.canaries.length === 0;
    panels.show(status.canaries);
    facts.show(status.number === 0 ? [] : summary(status));
    const lines = status.source.trimEnd().split("\n").map((line, at) => `${String(at + 1).padStart(3)}  ${line}`);
    text(source, status.source ? lines.join("\n") : "No policy file is in force.");
  };
  return { title: "Policy", element, refresh };
}

/**
 * @param {PolicyStatus} status
 * @returns {[string, string | null][]}
 */
function summary({ number, unix_ms, in_force, absent, drained, faults, applied, conflicts, excluded }) {
  return [
    ["Number", String(number)],
    ["Applied", unix_ms ? `${day(unix_ms / 1000)} ${clock(unix_ms)}` : null],
    ["Author", applied?.by ?? null],
    ["Conflicts with", conflicts.map((it) => `policy ${it.number} by ${it.by}`).join(", ")],
    ["In force on", few(in_force, 12)],
    ["Dead nodes", few(absent, 12)],
    ["Drained", drained.map(({ node, service }) => (service ? `${service} on ${node}` : node)).join(", ")],
    ["Excluded versions", few(excluded.filter((it) => it.instances.length > 0).map((it) => `${it.service} ${it.version}`), 12)],
    ["Injecting faults", Object.keys(faults).map((line) => `line ${line}`).join(", ")],
  ];
}

/** @param {CanaryStatus} first */
function canaryPanel({ service, version }) {
  const facts = new Facts();
  const failures = new Comparison("Mesh and server faults", version, (it) => (it.calls ? (100 * it.failures) / it.calls : null), "%");
  const latency = new Comparison("Latency, p99", version, (it) => (it.p99_us === null ? null : it.p99_us / 1000), " ms");
  const body = h("div", { class: "panel-body stack" }, facts.element, h("div", { class: "columns" }, failures.element, latency.element));
  const element = panel(`Canary ${version} of ${service}`, null, body);
  updates.set(element, ({ state, is_paused, why, percent, steps, judge, canary, stable, samples }) => {
    facts.show([
      ["State", `${is_paused ? "paused" : state}: ${why}`], ["Share", `${percent}% (steps: ${steps.map((step) => `${step}%`).join(", ")})`],
      ["Canary", describe(canary)], ["Stable", describe(stable)], ["Judge", judge],
    ]);
    for (const chart of [failures, latency]) chart.show(samples);
  });
  return element;
}

/** @param {CanaryFigures} figures */
function describe({ calls, failures, service_errors, p50_text, p99_text }) {
  const latency = p50_text ? `, p50 ${p50_text}, p99 ${p99_text}` : "";
  const failed = failures + service_errors;
  const faults = failed > 0 ? ` (${count(failures)} by a mesh or server fault)` : "";
  return `${count(calls)} calls, ${count(failed)} failed${faults}${latency}`;
}
