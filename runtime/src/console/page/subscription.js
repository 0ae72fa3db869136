// A live topic subscription: its form, and the received messages, newest first.

import { call, messageOf } from "./ask.js";
import { h, text } from "./dom.js";
import { clock, things } from "./format.js";
import { SERVICE, whyNot } from "./publish.js";
import { Rows } from "./steady.js";

/** @import { TopicEvent, TopicMessage } from "./answers.d.ts" */
/** @typedef {{ number: number, filter: string, hasBegun: boolean, isAsking: boolean, hasFailed: boolean }} Watch */
/** @typedef {{ key: number, at: number, content: HTMLElement }} Line */

/** Maximum lines retained, which is more than one response contains. */
const KEPT_MAX = 300;
const TIMEOUT_MS = 5000;

export class Subscription {
  /** @type {Watch | null} */
  watch = null;
  /** @type {Line[]} */
  lines = [];
  added = 0;
  choice = "";

  /** @param {AbortSignal} closed Ends with the page. */
  constructor(closed) {
    this.closed = closed;
    this.filter = h("input", { class: "grow", required: true, spellcheck: false, placeholder: "orders.>", "aria-label": "Topics to subscribe to" });
    this.button = h("button", { class: "primary", type: "submit" }, "Subscribe");
    const hint = h("p", { class: "faint" }, "* stands for one level, and > for all further ones. The first 2 KiB of each payload are shown.");
    /** @type {Rows<Line, HTMLLIElement>} */
    this.list = new Rows(h("ol", { class: "events messages", tabindex: "0", "aria-label": "Messages" }), (line) => String(line.key), listed, () => {});
    this.log = h("div", { hidden: true }, this.list.parent);
    const form = h("form", { class: "form panel-body", onsubmit: (event) => this.#submit(event) },
      h("div", { class: "controls" }, this.filter, this.button), hint);
    this.element = h("div", {}, form, this.log);
  }

  /** Polls for new messages. The node cancels a subscription that is not polled for ten seconds. */
  async poll() {
    const { watch } = this;
    // A concurrent second call would create a new subscription.
    if (watch && !watch.isAsking) {
      watch.isAsking = true;
      await this.#ask(watch);
      watch.isAsking = false;
    }
    this.#show();
  }

  /** @param {Watch} watch */
  async #ask(watch) {
    // The subscription is held by one node, and `poll` routes every call there.
    const query = { service: SERVICE, method: "poll", timeout_ms: TIMEOUT_MS, poll: String(watch.number) };
    try {
      const answer = await call(query, JSON.stringify({ watch: watch.number, filter: watch.filter }), 2 * TIMEOUT_MS, this.closed);
      if (watch !== this.watch) return;
      if (answer.kind === "value") {
        watch.hasFailed = false;
        for (const event of answer.content) this.#add(described(event, watch));
        watch.hasBegun = true;
      } else if (answer.kind === "failed" && answer.content.reason !== "Refused") {
        this.#failed(watch, whyNot(answer));
      } else {
        this.#add(remark("bad", `Not subscribed: ${whyNot(answer)}`));
        this.#set(null);
      }
    } catch (error) {
      if (watch === this.watch) this.#failed(watch, messageOf(error));
    }
  }

  /**
   * A lost response may have contained messages.
   * @param {Watch} watch
   * @param {string} why
   */
  #failed(watch, why) {
    if (!watch.hasFailed) this.#add(remark("warn", `No answer, so messages may be missing (${why}). Trying again.`));
    watch.hasFailed = true;
  }

  /** @param {SubmitEvent} event */
  #submit(event) {
    event.preventDefault();
    if (this.watch) return this.#set(null);
    // All pages call under the same name, so only the number distinguishes their subscriptions.
    const number = Math.floor(Math.random() * Number.MAX_SAFE_INTEGER);
    this.lines = [];
    this.choice = String(number);
    this.#set({ number, filter: this.filter.value.trim(), hasBegun: false, isAsking: false, hasFailed: false });
    this.#show();
    this.poll();
  }

  /** @param {Watch | null} watch */
  #set(watch) {
    this.watch = watch;
    this.filter.readOnly = watch !== null;
    text(this.button, watch ? "Stop" : "Subscribe");
  }

  /** @param {HTMLElement | null} content */
  #add(content) {
    if (!content) return;
    this.added += 1;
    this.lines = [{ key: this.added, at: Date.now(), content }, ...this.lines.slice(0, KEPT_MAX - 1)];
  }

  #show() {
    this.list.show(this.lines, this.choice);
    this.log.hidden = this.list.items.length === 0;
  }
}

/** @param {Line} line */
function listed({ at, content }) {
  return h("li", {}, h("span", { class: "muted", title: "When this page got it" }, clock(at)), content);
}

/**
 * Null for an event of a later version.
 * @param {TopicEvent} event
 * @param {Watch} watch
 */
function described({ message, missed, interrupted, subscribed }, { filter, hasBegun }) {
  if (message) return shown(message);
  if (missed) return remark("warn", `Missed ${things(missed, "message")}.`);
  if (interrupted) return remark("warn", `${interrupted} was out of reach: its messages may be missing.`);
  if (!subscribed) return null;
  const doubt = subscribed.unconfirmed.length > 0 ? `; not confirmed by ${subscribed.unconfirmed.join(", ")}` : "";
  if (hasBegun) return remark("warn", `Subscribed again to ${filter}${doubt}. Messages of the time between may be missing.`);
  return remark(doubt ? "warn" : "muted", `Subscribed to ${filter}${doubt}`);
}

/** @param {TopicMessage} message */
function shown({ topic, publisher, headers, payload }) {
  const marks = [...headers.map(({ name, value }) => `${name}: ${value}`), ...(payload.text === undefined ? ["base64"] : [])];
  return h("div", { class: "what" }, h("strong", {}, topic), h("span", { class: "muted" }, ` from ${publisher}`),
    h("div", { class: "chips" }, marks.map((mark) => h("span", { class: "chip" }, mark))),
    h("div", { class: "payload" }, payload.text ?? payload.base64));
}

/**
 * @param {string} tone
 * @param {string} sentence
 */
function remark(tone, sentence) {
  return h("span", { class: `what ${tone}` }, sentence);
}
