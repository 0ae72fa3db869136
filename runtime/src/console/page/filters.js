// Filter controls. Their values are stored in the URL, so they survive a reload and can be shared.

import { filter, narrow } from "./address.js";
import { fill, h } from "./dom.js";

/** @import { Props } from "./dom.js" */
/** @typedef {[value: string, label: string]} Option */

/**
 * A field for text that rows must contain.
 * @param {string} label
 * @param {() => void} changed
 */
export function search(label, changed) {
  return field("text", { type: "search", placeholder: label, "aria-label": label, class: "grow" }, changed);
}

/**
 * A field for a word.
 * @param {string} name
 * @param {Props} props
 * @param {() => void} changed
 */
export function word(name, props, changed) {
  return field(name, { type: "search", spellcheck: false, ...props }, changed);
}

/**
 * A field for a local date and time. The URL has it as Unix time in milliseconds.
 * @param {string} name
 * @param {() => void} changed
 */
export function moment(name, changed) {
  const chosen = () => {
    narrow(name, input.value ? String(new Date(input.value).getTime()) : "", { isStep: false });
    changed();
  };
  const input = h("input", { type: "datetime-local", step: "1", oninput: chosen });
  const given = new Date(Number(filter(name) || NaN));
  input.valueAsNumber = Math.floor(given.getTime() / 1000) * 1000 - given.getTimezoneOffset() * 60_000;
  return input;
}

/**
 * A field for a number.
 * @param {string} name
 * @param {Props} props
 * @param {() => void} changed
 */
export function number(name, props, changed) {
  return field(name, { type: "number", class: "number", ...props }, changed);
}

/**
 * @param {string} name
 * @param {Props} props
 * @param {() => void} changed
 */
function field(name, props, changed) {
  const typed = () => {
    narrow(name, input.value.trim(), { isStep: false });
    changed();
  };
  const input = h("input", { ...props, value: filter(name), oninput: typed });
  return input;
}

/** A drop-down list whose options may change. */
export class Choice {
  offered = "";

  /**
   * @param {string} name
   * @param {Props} props
   * @param {() => void} changed
   */
  constructor(name, props, changed) {
    const chosen = () => {
      narrow(name, this.element.value, { isStep: true });
      changed();
    };
    this.element = h("select", { ...props, onchange: chosen });
    this.wanted = filter(name);
  }

  /**
   * Sets the options. The default has an empty value. The selected option is kept even if it is not
   * among them.
   * @param {Option[]} options
   */
  offer(options) {
    const chosen = this.value;
    const all = options.some(([value]) => value === chosen) ? options : [...options, [chosen, chosen]];
    const key = JSON.stringify(all);
    if (key === this.offered) return;
    this.offered = key;
    fill(this.element, all.map(([value, label]) => h("option", { value }, label)));
    this.element.value = chosen;
  }

  /** The selected value, or the value from the URL until options are set. */
  get value() {
    return this.offered ? this.element.value : this.wanted;
  }
}

/**
 * Builds options from the sorted, distinct names, preceded by an option for all.
 * @param {string[]} all
 * @param {string} every
 * @returns {Option[]}
 */
export function names(all, every, label = (/** @type {string} */ name) => name) {
  return [["", every], ...[...new Set(all)].sort().map((name) => /** @type {Option} */ ([name, label(name)]))];
}
