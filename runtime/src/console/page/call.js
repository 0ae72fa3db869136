// The form that calls a method with JSON, and the outcome of the call.

import { call, messageOf, waterfalls } from "./ask.js";
import { fill, h, text } from "./dom.js";
import { words } from "./format.js";
import { pretty } from "./json.js";
import { Waterfall } from "./waterfall.js";

/** @import { MethodInfo } from "./answers.d.ts" */

/** Extra time that the page waits for a response, beyond the call's timeout. */
const GRACE_MS = 3000;

export class CallForm {
  /** @type {MethodInfo[]} */
  methods = [];
  /** The arguments that were last suggested. */
  example = "";

  /** @param {string} service */
  constructor(service) {
    this.service = service;
    this.method = h("select", { id: "call-method", required: true, onchange: () => this.#suggest() });
    this.key = h("input", { id: "call-key", spellcheck: false, autocomplete: "off", placeholder: "of an entity" });
    this.timeout = h("input", { id: "call-timeout", class: "number", type: "number", min: "1", max: "600", value: "10" });
    this.input = h("textarea", {
      id: "call-arguments", spellcheck: false, rows: 4, "aria-describedby": "call-hint", onkeydown: (event) => this.#pressed(event),
    });
    this.button = h("button", { class: "primary", type: "submit" }, "Call");
    this.hint = h("p", { id: "call-hint", class: "faint" }, "An object with a field for each parameter. Ctrl+Enter calls.");
    this.took = h("span", { class: "muted took" });
    this.result = h("div", { class: "form", "aria-live": "polite" });
    this.form = h("form", { class: "form", onsubmit: (event) => this.#submit(event) },
      h("div", { class: "controls" }, h("label", {}, "Method", this.method), h("label", {}, "Key", this.key),
        h("label", {}, "Time limit", this.timeout, "s")),
      h("label", { class: "hidden", for: "call-arguments" }, "Arguments as JSON"), this.input,
      h("div", { class: "controls" }, this.button, this.hint));
    this.element = h("div", { class: "form" }, this.form, this.result);
  }

  /**
   * Lists the service's methods. Streaming methods are omitted: use a program or `qmesh call` for them.
   * @param {MethodInfo[]} methods
   */
  learn(methods) {
    const callable = methods.filter((method) => !method.upload && !method.download);
    const names = callable.map((method) => method.name).join(" ");
    if (names === this.methods.map((method) => method.name).join(" ")) return;
    this.methods = callable;
    fill(this.method, callable.map((method) => h("option", { value: method.name }, method.name)));
    this.button.disabled = callable.length === 0;
    this.#suggest();
  }

  /** Fills in example arguments, unless the user has typed some. */
  #suggest() {
    if (this.input.value !== this.example) return;
    const method = this.methods.find((method) => method.name === this.method.value);
    this.example = method ? example(method.signature) : "";
    this.input.value = this.example;
  }

  /** @param {KeyboardEvent} event */
  #pressed(event) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) this.form.requestSubmit();
  }

  /** @param {SubmitEvent} event */
  async #submit(event) {
    event.preventDefault();
    const given = this.input.value.trim() || "{}";
    try {
      JSON.parse(given);
    } catch (error) {
      this.#say("bad", "The arguments are not JSON", messageOf(error));
      return;
    }
    const timeout = Number(this.timeout.value || 10) * 1000;
    const query = { service: this.service, method: this.method.value, key: this.key.value || undefined, timeout_ms: timeout };
    this.button.disabled = true;
    this.#say("muted", "Calling…");
    try {
      const answer = await call(query, given, timeout + GRACE_MS);
      this.#answered(answer);
      if (answer.trace) await this.#follow(answer.trace);
    } catch (error) {
      this.#say("bad", "The node of this console did not answer", messageOf(error));
    } finally {
      this.button.disabled = false;
    }
  }

  /**
   * Shows the spans of the call's trace that nodes have retained so far.
   * @param {string} trace
   */
  async #follow(trace) {
    const [found] = await waterfalls(trace);
    if (!found) return;
    // Timing the request here would include the trip between the node and the browser.
    text(this.took, `after ${found.took_text}`);
    const fall = new Waterfall();
    fall.show(found);
    const link = h("a", { href: `#/trace/${trace}` }, "Open the trace");
    this.result.append(h("div", { class: "panel" }, h("div", { class: "panel-head" }, link, fall.legend), fall.list));
  }

  /** @param {{ kind: string, content: any, json: string }} answer */
  #answered({ kind, content, json }) {
    if (kind === "value") this.#say("good", "Answered", "", pretty(json));
    else if (kind === "service_error") this.#say("warn", "Failed: the service returned its own error", "", pretty(json));
    else if (kind === "failed") this.#say("bad", `Failed: ${words(content.outcome)}, ${words(content.reason)}`, "", content.detail);
    else this.#say("bad", "The node did not understand the call", "", String(content));
  }

  /**
   * @param {string} tone
   * @param {string} title
   * @param {string} [more]
   * @param {string} [content]
   */
  #say(tone, title, more, content) {
    text(this.took, more);
    const body = content === undefined ? null : h("pre", { class: "answer", tabindex: "0" }, content);
    fill(this.result, h("p", { class: "result-head" }, h("strong", { class: tone }, title), this.took), body);
  }
}

/**
 * Example arguments, as `{"text": ""}` for `say(text: String) -> String`.
 * @param {string} signature
 */
function example(signature) {
  const inside = /^[^(]*\((.*)\)(?: ->|$)/.exec(signature)?.[1] ?? "";
  /** @type {Record<string, unknown>} */
  const given = {};
  for (const parameter of split(inside)) {
    const [name, ...type] = parameter.split(":");
    if (name) given[name.trim()] = blank(type.join(":").trim());
  }
  return JSON.stringify(given, null, 2);
}

/**
 * Splits a list at the commas outside brackets.
 * @param {string} list
 */
function split(list) {
  const parts = [""];
  let depth = 0;
  for (const letter of list) {
    if ("<([".includes(letter)) depth += 1;
    if (">)]".includes(letter)) depth -= 1;
    if (letter === "," && depth === 0) parts.push("");
    else parts[parts.length - 1] += letter;
  }
  return parts;
}

/** @param {string} type */
function blank(type) {
  if (/^[ui](8|16|32|64|128|size)$/.test(type)) return 0;
  if (/^f(32|64)$/.test(type)) return 0;
  if (type === "bool") return false;
  if (/^(Vec|HashSet|BTreeSet|VecDeque|\[)/.test(type)) return [];
  if (type === "String" || type === "char") return "";
  return /^Option/.test(type) ? null : {};
}
