// A chart of one figure of a canary and its stable version, on the same axes.

import { attr, h, s, text } from "./dom.js";
import { clock } from "./format.js";

/** @import { CanaryFigures, CanarySample } from "./answers.d.ts" */

const [WIDTH, HEIGHT] = [400, 120];
const SIDES = /** @type {const} */ (["stable", "canary"]);

export class Comparison {
  /**
   * @param {string} title
   * @param {string} version
   * @param {(figures: CanaryFigures) => number | null} value Is `null` where a version had no calls.
   * @param {string} unit
   */
  constructor(title, version, value, unit) {
    this.value = value;
    this.unit = unit;
    this.lines = SIDES.map((side) => s("path", { class: side }));
    this.top = h("span", { class: "muted" });
    this.times = [h("span"), h("span")];
    const key = (/** @type {string} */ side, /** @type {string} */ label) =>
      h("span", {}, s("svg", { width: 22, height: 8, "aria-hidden": "true" }, s("path", { class: side, d: "M0 4H22" })), label);
    const plot = s("svg", {
      class: "plot", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}, both versions`,
    }, ...this.lines);
    this.element = h("div", { class: "comparison" }, h("div", { class: "ends" }, h("strong", {}, title), this.top), plot,
      h("div", { class: "ends legend" }, this.times[0], key("stable", "stable"), key("canary", version), this.times[1]));
  }

  /** @param {CanarySample[]} samples The oldest first. */
  show(samples) {
    this.element.hidden = samples.length === 0;
    if (samples.length === 0) return;
    const [first, last] = [samples[0].unix_ms, samples[samples.length - 1].unix_ms];
    const top = Math.max(0, ...samples.flatMap((sample) => SIDES.map((side) => this.value(sample[side]) ?? 0))) || 1;
    SIDES.forEach((side, at) => {
      const points = samples.flatMap((sample) => {
        const [value, x] = [this.value(sample[side]), ((sample.unix_ms - first) / Math.max(1, last - first)) * WIDTH];
        return value === null ? [] : [`${x.toFixed(1)} ${(HEIGHT * (1 - value / top)).toFixed(1)}`];
      });
      // The final `h0` draws a single point as a dot.
      attr(this.lines[at], "d", points.length > 0 ? `M${points.join("L")}h0` : "");
    });
    text(this.top, `0 to ${Number(top.toPrecision(3))}${this.unit}`);
    [first, last].forEach((time, at) => text(this.times[at], clock(time)));
  }
}
