// Shows the list that the service `web.List` streams, and sends the user's changes.

import { client, defaultConnection, QmeshError } from "@qmesh/client";

/** @import { WebList } from "./contract.js" */

/** @type {WebList} */
const list = client("web.List");
const connection = defaultConnection();

let isWatching = false;
let unsaved = 0;
let lastChange = Promise.resolve();
/** @type {Map<bigint, Element>} */
const rows = new Map();

/** @param {string} selector @param {ParentNode} within @returns {any} */
const find = (selector, within = document) => within.querySelector(selector);
const pause = () => new Promise((resolve) => setTimeout(resolve, 200 + 400 * Math.random()));

/** The client handles reconnects itself. This loop handles a node crash, which ends the stream. */
async function watch() {
  for (;;) {
    try {
      for await (const view of list.watch()) {
        isWatching = true;
        showList(view);
        showStatus();
      }
    } catch (error) {
      if (!(error instanceof QmeshError)) throw error;
      console.info(`watching again: ${error.message}`);
    }
    isWatching = false;
    showStatus();
    await pause();
  }
}

/**
 * Sends the changes in order, retrying each until the service responds. Changes are idempotent.
 * @param {() => Promise<void>} send
 */
function change(send) {
  find("#problem").textContent = "";
  unsaved++;
  showStatus();
  lastChange = lastChange.then(async () => {
    for (;;) {
      try {
        await send();
        break;
      } catch (error) {
        const { outcome, code, message } = /** @type {QmeshError} */ (error);
        if (outcome === "answered" || code === "INVALID_ARGUMENT" || code === "PERMISSION_DENIED") {
          find("#problem").textContent = message;
          break;
        }
        await pause();
      }
    }
    unsaved--;
    showStatus();
  });
}

/** Reuses existing rows, which preserves the focus. @param {WebList.View} view */
function showList({ items, node, process }) {
  const ids = new Set(items.map(({ id }) => id));
  for (const [id, row] of rows) {
    if (!ids.has(id) && rows.delete(id)) row.remove();
  }
  for (const item of items) find("input", rows.get(item.id) ?? addRow(item)).checked = item.done;
  find("#empty").hidden = items.length > 0;
  find("#server").hidden = false;
  find("#node").textContent = node;
  find("#process").textContent = process;
}

/** @param {WebList.Item} item @returns {Element} */
function addRow({ id, text }) {
  const row = find("#item").content.firstElementChild.cloneNode(true);
  find("span", row).textContent = text;
  find("input", row).onchange = () => {
    const done = find("input", row).checked;
    change(() => list.setDone({ id, done }));
  };
  find("button", row).ariaLabel = `Remove ${text}`;
  find("button", row).onclick = () => change(() => list.remove({ id }));
  rows.set(id, row);
  return find("#items").appendChild(row);
}

function showStatus() {
  const state = connection.state === "offline" ? "offline" : isWatching ? "live" : "waiting";
  const text = { offline: "Offline", live: "Live", waiting: "Waiting for the list" }[state];
  find("#status").dataset.state = state;
  find("#status").textContent = unsaved && state !== "live" ? `${text} · ${unsaved} to save` : text;
}

find("form").onsubmit = (/** @type {Event} */ event) => {
  event.preventDefault();
  const [id] = crypto.getRandomValues(new BigUint64Array(1));
  const text = find("#text").value;
  find("#text").value = "";
  change(() => list.add({ id, text }));
};
addEventListener("beforeunload", (event) => unsaved && event.preventDefault());
connection.addEventListener("statechange", showStatus);
watch();
