// A bar chart over the steps of a history, with its marks. Each bar is a link.

import { attr, h, Keyed, s, text } from "./dom.js";
import { clock } from "./format.js";

/** @import { History, Mark } from "./histories.d.ts" */
/**
 * `inner` is a smaller value that is drawn within the bar. `top` is the label of the scale if this bar is the highest.
 * @typedef {{ unix_ms: number, value: number, inner?: number, top: string, text: string, href: string }} Bar
 */

/** The size of the drawing, which is stretched to the size of the chart. */
const [WIDTH, HEIGHT] = [1000, 100];
/** The least height of a bar, so that a single failure is visible beside thousands. */
const HEIGHT_MIN = 3;

/** @type {Record<string, string>} */
const MARK_TONES = { died: "bad", service_failed: "bad", rollout: "info", policy: "info" };

/** @param {Mark} mark */
export function markTone({ kind }) {
  return MARK_TONES[kind] ?? "faint";
}

/**
 * The time of day, to the second.
 * @param {number} unixMs
 */
export function second(unixMs) {
  return clock(unixMs).slice(0, 8);
}

export class Chart {
  /** The first instant of the drawing, and its length. */
  #span = { from: 0, length: 1, step: 1 };
  /** @type {Bar | undefined} */
  #highest;

  /**
   * @param {string} title
   * @param {string} tone
   */
  constructor(title, tone) {
    const [bars, marks] = [s("g"), s("g")];
    this.scale = h("span", { class: "muted" });
    this.times = [h("span"), h("span"), h("span")];
    this.readout = h("span", { class: "readout" });
    const drawing = s("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "group", "aria-label": title }, marks, bars);
    this.element = h("figure", { class: `chart ${tone}-bars`, onpointerleave: () => text(this.readout, "") },
      h("figcaption", {}, h("strong", {}, title), this.scale), drawing, h("div", { class: "times" }, this.times, this.readout));
    /** @type {Keyed<Bar, SVGAElement>} */
    this.bars = new Keyed(bars, (bar) => String(bar.unix_ms), () => this.#makeBar(), (link, bar) => this.#updateBar(link, bar));
    /** @type {Keyed<Mark, SVGPathElement>} */
    this.marks = new Keyed(marks, (mark) => `${mark.kind} ${mark.text} ${Math.round(mark.unix_ms / 1000)}`,
      (mark) => s("path", { class: `mark ${markTone(mark)}` }, s("title", {}, `${second(mark.unix_ms)} ${mark.text}`)),
      (line, mark) => attr(line, "d", `M${this.#x(mark.unix_ms).toFixed(1)} 0V${HEIGHT}`));
  }

  /**
   * @param {History} history
   * @param {Bar[]} all
   */
  show({ from_unix_ms: from, to_unix_ms: to, step_ms: step, marks }, all) {
    const bars = all.filter((bar) => bar.value > 0);
    const length = (Math.floor((to - from) / step) + 1) * step;
    const highest = bars.reduce((most, bar) => (bar.value > most.value ? bar : most), bars[0]);
    this.#span = { from, length, step };
    this.#highest = highest;
    text(this.scale, highest ? `up to ${highest.top}` : "none");
    [from, from + length / 2].forEach((time, at) => text(this.times[at], clock(time).slice(0, 5)));
    text(this.times[2], "now");
    this.bars.show(bars);
    this.marks.show(marks);
  }

  /** @param {number} unixMs */
  #x(unixMs) {
    return ((unixMs - this.#span.from) / this.#span.length) * WIDTH;
  }

  #makeBar() {
    const read = () => text(this.readout, link.getAttribute("aria-label"));
    const link = s("a", { onpointerenter: read, onfocus: read, onblur: () => text(this.readout, "") },
      s("rect", { class: "column" }), s("rect", { class: "value" }), s("rect", { class: "inner" }));
    return link;
  }

  /**
   * @param {SVGAElement} link
   * @param {Bar} bar
   */
  #updateBar(link, bar) {
    const width = (this.#span.step / this.#span.length) * WIDTH;
    const top = this.#highest?.value ?? 1;
    const scaled = (/** @type {number} */ value) => (value > 0 ? Math.max(HEIGHT_MIN, (value / top) * HEIGHT) : 0);
    attr(link, "href", bar.href);
    attr(link, "aria-label", `${second(bar.unix_ms)}: ${bar.text}`);
    // The keyboard stops only at the highest bar.
    attr(link, "tabindex", bar === this.#highest ? 0 : -1);
    [HEIGHT, scaled(bar.value), scaled(bar.inner ?? 0)].forEach((height, at) => {
      const box = { x: this.#x(bar.unix_ms), y: HEIGHT - height, width: at === 0 ? width : width * 0.8, height };
      for (const [name, value] of Object.entries(box)) attr(link.children[at], name, value.toFixed(1));
    });
  }
}
