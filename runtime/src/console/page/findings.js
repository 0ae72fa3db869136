// The findings of `qmesh doctor`, shown above every page.

import { findings, messageOf } from "./ask.js";
import { attr, h, text } from "./dom.js";
import { printable, severityTone, things } from "./format.js";

/** @import { Finding } from "./answers.d.ts" */

const PAUSE_MS = 3000;

export class Findings {
  /** The time of the next query. */
  due = 0;
  /** What the findings are about. @type {Set<string>} */
  subjects = new Set();
  summary = h("summary");
  list = h("ul", { tabindex: 0, "aria-label": "Findings" });

  /** @param {HTMLElement} element */
  constructor(element) {
    this.element = element;
    element.append(this.summary, this.list);
  }

  /** Queries the node if a refresh is due. A diagnosis can take seconds, so pages do not wait for it. */
  async refresh() {
    if (performance.now() < this.due) return;
    this.due = Infinity;
    try {
      this.#show(await findings());
    } catch (error) {
      text(this.summary, `These findings may be out of date: ${messageOf(error)}`);
    }
    this.due = performance.now() + PAUSE_MS;
  }

  /**
   * Rows keep their elements, so that a selected command stays selected.
   * @param {Finding[]} found
   */
  #show(found) {
    this.subjects = new Set(found.map((finding) => finding.about));
    this.element.hidden = found.length === 0;
    attr(this.element, "data-severity", found[0]?.severity);
    text(this.summary, things(found.length, "finding"));
    const rows = this.list.children;
    while (rows.length > found.length) rows[found.length].remove();
    while (rows.length < found.length) this.list.append(h("li", {}, h("strong"), h("span"), h("span", { class: "advice" })));
    found.forEach((finding, at) => {
      const [severity, what, advice] = rows[at].children;
      attr(severity, "class", severityTone(finding));
      text(severity, finding.severity);
      text(what, printable(finding.what));
      text(advice, finding.advice);
    });
  }
}
