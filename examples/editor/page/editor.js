// A text area on a Yjs document, a presence for who is online, and a map for the flag.

import { Presence, SharedMap } from "@qmesh/client/replicas";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

/** @param {string} selector @returns {any} */
const find = (selector) => document.querySelector(selector);
/** @type {HTMLTextAreaElement} */
const area = find("textarea");

// --- the text ---

const doc = new Y.Doc();
const text = doc.getText("text");
// Without `disableBc`, the tabs of one browser would also sync directly.
const provider = new WebsocketProvider(`ws://${location.host}/qmesh/yjs`, "notes", doc, { disableBc: true });

area.oninput = () => {
  // Compare whole characters, so that an edit never splits an emoji.
  const [before, after] = [[...text.toString()], [...area.value]];
  let [start, end] = [0, 0];
  while (start < Math.min(before.length, after.length) && before[start] === after[start]) start++;
  while (start + end < Math.min(before.length, after.length) && before.at(-1 - end) === after.at(-1 - end)) end++;
  const index = before.slice(0, start).join("").length;
  doc.transact(() => {
    text.delete(index, before.slice(start, before.length - end).join("").length);
    text.insert(index, after.slice(start, after.length - end).join(""));
  });
};

/** The selection, anchored to characters so that it moves with them. @type {Y.RelativePosition[]} */
let selection = [];
doc.on("beforeTransaction", () => {
  selection = [area.selectionStart, area.selectionEnd].map((index) => Y.createRelativePositionFromTypeIndex(text, index, -1));
});
text.observe(({ transaction }) => {
  if (transaction.local) return;
  const [start, end] = selection.map((position) => Y.createAbsolutePositionFromRelativePosition(position, doc)?.index ?? 0);
  area.value = text.toString();
  area.setSelectionRange(start, end);
});

// --- who is online ---

/** @type {Presence<string>} */
const room = new Presence("notes");
find("#name").value = new URLSearchParams(location.search).get("name") ?? `Guest ${doc.clientID % 1000}`;
const me = room.join("guest", find("#name").value);
find("#name").oninput = () => me.update(find("#name").value);
room.addEventListener("change", () => {
  const names = room.members().map(({ value }) => String(value)).sort();
  find("#online").replaceChildren(...names.map((name) => Object.assign(document.createElement("li"), { textContent: name })));
});

// --- the flag ---

/** @type {SharedMap<boolean>} */
const flags = new SharedMap("flags");
const showFlag = () => (find("#flag").checked = area.classList.toggle("large", flags.get("large_text") === true));
flags.addEventListener("change", showFlag);
find("#flag").onchange = async () => {
  find("#problem").textContent = "";
  await flags.set("large_text", find("#flag").checked).catch((error) => (find("#problem").textContent = error.message));
  showFlag();
};

function showStatus() {
  const isLive = find("#status").classList.toggle("live", provider.synced && !flags.stale);
  find("#status").textContent = isLive ? "Live" : "Offline: your edits merge later";
}
provider.on("sync", showStatus);
flags.addEventListener("change", showStatus);
