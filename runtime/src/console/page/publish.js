// The form that publishes a message to a topic.

import { call, messageOf } from "./ask.js";
import { fill, h } from "./dom.js";
import { things, words } from "./format.js";

/** @import { Published, TopicError } from "./answers.d.ts" */

export const SERVICE = "topics.Topics";
/** A publisher waits ten seconds for a slow subscriber. */
const TIMEOUT_MS = 15_000;
/** Extra time that the page waits for the response. */
const GRACE_MS = 3000;

export class PublishForm {
  constructor() {
    this.topic = h("input", { class: "grow", required: true, spellcheck: false, placeholder: "orders.eu.created", "aria-label": "Topic to publish to" });
    this.retain = h("input", { type: "checkbox" });
    this.payload = h("textarea", {
      spellcheck: false, rows: 4, placeholder: "Any text", "aria-label": "Payload", onkeydown: (event) => this.#key(event),
    });
    this.button = h("button", { class: "primary", type: "submit" }, "Publish");
    this.result = h("p", { class: "result-head", "aria-live": "polite" });
    this.element = h("form", { class: "form panel-body", onsubmit: (event) => this.#submit(event) },
      h("div", { class: "controls" }, this.topic, h("label", {}, this.retain, "Keep as the last value")), this.payload,
      h("div", { class: "controls" }, this.button, h("p", { class: "faint" }, "Ctrl+Enter publishes.")), this.result);
  }

  /** @param {KeyboardEvent} event */
  #key(event) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !this.button.disabled) this.element.requestSubmit();
  }

  /** @param {SubmitEvent} event */
  async #submit(event) {
    event.preventDefault();
    const given = JSON.stringify({ topic: this.topic.value.trim(), payload: { text: this.payload.value }, headers: null, retain: this.retain.checked });
    // With `poll`, all console messages are published through one node, so they stay in order and each
    // last value replaces the previous one.
    const query = { service: SERVICE, method: "publish", timeout_ms: TIMEOUT_MS, poll: "console" };
    this.button.disabled = true;
    this.#say("muted", "Publishing…", "");
    try {
      const answer = await call(query, given, TIMEOUT_MS + GRACE_MS);
      if (answer.kind === "value") this.#say("good", "Published", reach(answer.content));
      else if (answer.content.outcome === "Unknown") this.#say("warn", "It may have been published", whyNot(answer));
      else this.#say("bad", "Not published", whyNot(answer));
    } catch (error) {
      this.#say("bad", "The node of this console did not answer", messageOf(error));
    } finally {
      this.button.disabled = false;
    }
  }

  /**
   * @param {string} tone
   * @param {string} title
   * @param {string} more
   */
  #say(tone, title, more) {
    fill(this.result, h("strong", { class: tone }, title), h("span", { class: "muted" }, more));
  }
}

/** @param {Published} published */
function reach({ nodes, subscribers }) {
  return subscribers === 0 ? "no subscribers" : `to ${things(subscribers, "subscriber")} on ${things(nodes, "node")}`;
}

/**
 * Explains why a call to the service returned no value.
 * @param {{ kind: string, content: any }} answer
 * @returns {string}
 */
export function whyNot({ kind, content }) {
  if (kind === "failed") return `${words(content.reason)}: ${content.detail}`;
  const error = /** @type {TopicError} */ (content);
  if (typeof error === "string") return kind === "service_error" ? words(error) : error;
  if (error.blocked) return `a subscriber of ${error.blocked} makes publishers wait, and its queue stayed full`;
  return Object.values(error).join();
}
