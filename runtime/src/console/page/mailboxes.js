// The mailboxes page: each mailbox's backlog, age, rates and dead letters.

import { Figures, fill, h, text } from "./dom.js";
import { search } from "./filters.js";
import { count, few, orNone, things } from "./format.js";
import { Overview, sum } from "./overview.js";
import { counted, Table } from "./table.js";

/** @import { MailboxReport, MailboxRow } from "./answers.d.ts" */
/** @import { Opened, Page } from "./main.js" */
/** @import { Column } from "./table.js" */
/** @typedef {MailboxRow & { node: string }} Mailbox */

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function mailboxesPage({ traffic }) {
  const figures = new Figures();
  const alarm = h("div", { class: "alarm", role: "alert", hidden: true });
  const filter = search("Filter by name or node", () => show());
  const table = mailboxTable();
  const total = h("span", { class: "muted" });
  const hint = h("p", { class: "muted", hidden: true }, h("code", {}, "qmesh mailbox dead NAME --as OWNER"), " shows dead letters with their reasons, and ",
    h("code", {}, "qmesh mailbox retry NAME --as OWNER"), " sends them again.");
  /** @type {Overview<MailboxReport>} */
  const overview = new Overview(traffic, { service: "mailbox.Mailbox", command: "qmesh mailbox serve" },
    alarm, figures.element, h("section", { class: "panel", "aria-label": "Mailboxes" }, table.element), hint);
  /** @type {Mailbox[]} */
  let rows = [];
  const show = () => {
    const wanted = filter.value.trim().toLowerCase();
    table.empty = wanted ? "No mailbox has this name." : "No mailbox has messages or receivers. Try: qmesh mailbox send billing 'invoice 7'";
    table.show(rows.filter((row) => [row.name, row.node].some((name) => name.toLowerCase().includes(wanted))), wanted);
  };
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Mailboxes"), total), filter), overview.element);

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    const reports = await overview.ask(signal);
    filter.hidden = total.hidden = !reports;
    if (!reports) return;
    rows = reports.flatMap(({ node, mailboxes }) => mailboxes.map((row) => ({ ...row, node })));
    const unlisted = sum(reports, (report) => report.unlisted);
    const more = unlisted > 0 ? `; ${count(unlisted)} with fewer messages are not in these numbers` : "";
    text(total, `${count(rows.length)} ${rows.length === 1 ? "mailbox" : "mailboxes"} on ${things(reports.length, "node")}${more}`);
    const [oldest] = rows.filter((row) => row.messages > 0).sort((one, other) => other.oldest_ms - one.oldest_ms);
    const dead = sum(rows, (row) => row.dead);
    figures.show([
      ["messages", count(sum(rows, (row) => row.messages))],
      ["oldest", orNone(oldest?.oldest_text)],
      ["sent per second", count(sum(rows, (row) => row.sent_per_second))],
      ["acknowledged per second", count(sum(rows, (row) => row.acked_per_second))],
      ["dead letters", count(dead), "", dead > 0 ? "bad" : null],
    ]);
    hint.hidden = dead === 0;
    warn(alarm, troubles(reports, rows));
    show();
  };
  return { title: "Mailboxes", element, refresh };
}

/**
 * Describes the problems that block sending or delivery.
 * @param {MailboxReport[]} reports
 * @param {Mailbox[]} rows
 */
function troubles(reports, rows) {
  const full = reports.filter((report) => report.full).map(({ node, full }) => `${node} refuses all sends: ${full}`);
  const lost = reports.filter((report) => report.has_lost_store).map((report) => report.node);
  const damaged = rows.filter((row) => row.damaged).map((row) => row.name);
  const refusing = rows.filter((row) => row.full).map((row) => row.name);
  const stores = [
    ...lost.map((node) => `${node} has lost its store, and serves no mailbox. qmesh doctor says what to do.`),
    ...(damaged.length > 0 ? [`The store has damaged rows of ${few(damaged)}. They are among the dead letters.`] : []),
    ...(refusing.length > 0 ? [`No room for more messages in ${few(refusing)}.`] : []),
  ];
  const away = [...new Set(reports.flatMap((report) => report.away))].filter((node) => !lost.includes(node))
    .map((node) => `${node} is unavailable, so these numbers omit its mailboxes.`);
  const stuck = rows.filter((row) => row.stuck > 0).map((row) => `${row.name}.dead`);
  const room = `No room for more dead letters in ${few(stuck)}: ${things(sum(rows, (row) => row.stuck), "message")} cannot move there. Retry or purge the dead letters.`;
  return [...full, ...stores, ...away, ...(stuck.length > 0 ? [room] : [])];
}

/**
 * Screen readers announce an alert whenever it is updated, so unchanged sentences are left alone.
 * @param {HTMLElement} alarm
 * @param {string[]} sentences
 */
function warn(alarm, sentences) {
  alarm.hidden = sentences.length === 0;
  if (alarm.dataset.said === sentences.join()) return;
  alarm.dataset.said = sentences.join();
  fill(alarm, h("h2", {}, "Messages are held up"), sentences.map((sentence) => h("p", {}, sentence)));
}

function mailboxTable() {
  /** @type {Column<Mailbox>[]} */
  const columns = [
    { label: "Mailbox", cell: (row) => [row.name, "name"] },
    { label: "Node", cell: (row) => [row.node, "muted"] },
    counted("Messages", (row) => row.messages),
    counted("Bytes", (row) => row.bytes),
    { label: "Oldest", value: (row) => row.oldest_ms, cell: (row) => orNone(row.messages > 0 ? row.oldest_text : null), number: true },
    counted("Sent/s", (row) => row.sent_per_second),
    counted("Acknowledged/s", (row) => row.acked_per_second),
    counted("Receivers", (row) => row.receivers),
    counted("Leased", (row) => row.leased),
    counted("Dead letters", (row) => row.dead, "bad"),
  ];
  return new Table("Mailboxes", columns, { key: (row) => `${row.node} ${row.name}`, sort: [[2, true], [0, false]] });
}
