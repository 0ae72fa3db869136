// Lists that keep their order while in use, so that a click hits the intended row. The "Hold" button
// freezes all lists.

import { attr, Keyed, text } from "./dom.js";

const button = /** @type {HTMLButtonElement} */ (document.getElementById("hold"));

/**
 * Presses or releases the button.
 * @param {boolean} isHeld
 */
export function hold(isHeld) {
  attr(button, "aria-pressed", String(isHeld));
  text(button, isHeld ? "Go on" : "Hold");
}

export function isHeld() {
  return button.getAttribute("aria-pressed") === "true";
}

/**
 * The rows of a list. While the list is in use, its rows are updated in place, and new rows wait.
 * @template Item
 * @template {Element} E
 * @extends {Keyed<Item, E>}
 */
export class Rows extends Keyed {
  /** @type {Item[]} */
  items = [];
  choice = "";

  /**
   * @param {Item[]} items
   * @param {string} choice The filter and sort order of the rows. When they change, the rows
   * are updated at once.
   */
  show(items, choice = "") {
    const stays = this.items.length > 0 && choice === this.choice;
    if (stays && isHeld()) return;
    this.items = stays && isInUse(this.parent) ? this.#inPlace(items) : items;
    this.choice = choice;
    super.show(this.items);
  }

  /** @param {Item[]} items */
  #inPlace(items) {
    const known = new Map(items.map((item) => [this.keyOf(item), item]));
    return this.items.map((item) => known.get(this.keyOf(item)) ?? item);
  }
}

/**
 * Whether the pointer or the keyboard focus is in the list. A clicked button keeps the focus after the
 * pointer has left, which does not count.
 * @param {Element} list
 */
function isInUse(list) {
  const box = list.closest(".scroll") ?? list;
  return box.matches(":hover, :focus-visible, :has(a:focus, :focus-visible)");
}
