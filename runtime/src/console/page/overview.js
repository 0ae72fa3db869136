// Fetches the reports of all nodes of a built-in service, and shows a notice if there are none.

import { call, get, Unanswered } from "./ask.js";
import { fill, h } from "./dom.js";

/** @import { Child } from "./dom.js" */
/** @import { Traffic } from "./traffic.js" */

/** The service waits two seconds for each node. */
const TIMEOUT_MS = 5000;

/** @template {{ node: string, silent: string | null }} Report */
export class Overview {
  said = "";

  /**
   * @param {Traffic} traffic
   * @param {{ service: string, command: string }} about The service, and the command that runs it.
   * @param {...Child} parts What is shown while there are reports.
   */
  constructor(traffic, { service, command }, ...parts) {
    this.traffic = traffic;
    this.service = service;
    this.command = command;
    this.content = h("div", { class: "page", hidden: true }, parts);
    this.absent = h("section", { class: "panel empty form", "aria-label": "No reports", hidden: true });
    this.element = h("div", {}, this.content, this.absent);
  }

  /**
   * Returns the reports of the nodes that responded; the shell lists the rest. Null if no node serves
   * the service, or the console is not authorized.
   * @param {AbortSignal} signal
   * @returns {Promise<Report[] | null>}
   */
  async ask(signal) {
    const { service } = this;
    // A call would wait for an endpoint, and count as failed on the other pages.
    const services = await get("services", "services", signal);
    if (!services.some(({ name, nodes }) => name === service && nodes.length > 0)) {
      return this.#explain(`No node serves ${service}.`, "Start one with", this.command);
    }
    const query = { service, method: "overview", timeout_ms: TIMEOUT_MS, poll: "overview" };
    const { kind, content } = await call(query, "{}", 2 * TIMEOUT_MS, signal);
    if (kind === "failed" && content.reason === "Refused") {
      const advice = `The rules have to let client/console and the node of this console call ${service}/overview. The refusal says:`;
      return this.#explain(`This console may not call ${service}.`, advice, content.detail);
    }
    if (kind !== "value") throw new Unanswered(content.detail ?? JSON.stringify(content));
    const reports = /** @type {Report[]} */ (content);
    this.traffic.silent = new Map(reports.flatMap(({ node, silent }) => (silent === null ? [] : [[node, silent]])));
    this.content.hidden = false;
    this.absent.hidden = true;
    return reports.filter(({ silent }) => silent === null);
  }

  /**
   * @param {string} title
   * @param {string} advice
   * @param {string} code
   */
  #explain(title, advice, code) {
    this.content.hidden = true;
    this.absent.hidden = false;
    // Replacing the elements would clear the selection of a user who is copying the command.
    if (this.said !== title + code) fill(this.absent, h("h2", {}, title), h("p", {}, advice, " ", h("code", {}, code)));
    this.said = title + code;
    return null;
  }
}

/**
 * @template Row
 * @param {Row[]} rows
 * @param {(row: Row) => number} of
 */
export function sum(rows, of) {
  return rows.reduce((before, row) => before + of(row), 0);
}
