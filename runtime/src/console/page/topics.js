// The topics page: publishers, subscribers and dropped messages, with forms to publish and subscribe.

import { Figures, h, panel, text } from "./dom.js";
import { search } from "./filters.js";
import { count, orNone, things, words } from "./format.js";
import { Overview, sum } from "./overview.js";
import { PublishForm, SERVICE } from "./publish.js";
import { Subscription } from "./subscription.js";
import { counted, Table } from "./table.js";

/** @import { SubscriberRow, TopicRow, TopicsReport } from "./answers.d.ts" */
/** @import { Opened, Page } from "./main.js" */
/** @import { Column } from "./table.js" */
/** @typedef {TopicRow & { node: string }} Publisher */
/** @typedef {SubscriberRow & { node: string }} Subscriber */

/** Rows shown initially, kept low because the forms are below the tables. */
const SHOWN = 15;

/**
 * @param {Opened} opened
 * @returns {Page}
 */
export function topicsPage({ traffic, signal: closed }) {
  const figures = new Figures();
  const filter = search("Filter by topic, node or subscriber", () => show());
  const publishers = publisherTable();
  const subscribers = subscriberTable();
  const subscription = new Subscription(closed);
  const total = h("span", { class: "muted" });
  /** @type {Overview<TopicsReport>} */
  const overview = new Overview(traffic, { service: SERVICE, command: "qmesh topic serve" }, figures.element,
    panel("Publishers", null, publishers.element), panel("Subscribers", null, subscribers.element),
    h("div", { class: "columns" }, panel("Publish", null, new PublishForm().element), panel("Subscribe", null, subscription.element)));
  /** @type {Publisher[]} */
  let publishing = [];
  /** @type {Subscriber[]} */
  let subscribing = [];
  const show = () => {
    const wanted = filter.value.trim().toLowerCase();
    const fits = (/** @type {string[]} */ names) => names.some((name) => name.toLowerCase().includes(wanted));
    publishers.empty = wanted ? "No topic or publisher has this name." : "Nobody publishes now.";
    subscribers.empty = wanted ? "No filter or subscriber has this name." : "Nobody subscribes now.";
    publishers.show(publishing.filter((row) => fits([row.topic, row.node])), wanted);
    subscribers.show(subscribing.filter((row) => fits([row.filter, row.node, row.owner, row.group ?? ""])), wanted);
  };
  const element = h("div", { class: "page" }, h("div", { class: "head" }, h("div", {}, h("h1", {}, "Topics"), total), filter), overview.element);

  /** @type {Page["refresh"]} */
  const refresh = async (signal) => {
    // A node that is slow to report must not delay the messages.
    subscription.poll();
    const reports = await overview.ask(signal);
    filter.hidden = total.hidden = !reports;
    if (!reports) return;
    publishing = reports.flatMap(({ node, topics }) => topics.map((row) => ({ ...row, node })));
    subscribing = reports.flatMap(({ node, subscribers }) => subscribers.map((row) => ({ ...row, node })));
    const subscriptions = sum(reports, (report) => report.subscriptions);
    const more = subscriptions > subscribing.length ? `; the ${count(subscribing.length)} subscribers that dropped the most are listed` : "";
    text(total, `${things(new Set(publishing.map((row) => row.topic)).size, "topic")} on ${things(reports.length, "node")}${more}`);
    const dropped = sum(reports, (report) => report.dropped);
    figures.show([
      ["published per second", count(sum(publishing, (row) => row.per_second))],
      ["subscribers", count(subscriptions)],
      ["published", count(sum(reports, (report) => report.published))],
      ["read", count(sum(reports, (report) => report.delivered))],
      ["dropped", count(dropped), "", dropped > 0 ? "warn" : null],
    ]);
    show();
  };
  return { title: "Topics", element, refresh };
}

function publisherTable() {
  /** @type {Column<Publisher>[]} */
  const columns = [
    { label: "Topic", cell: (row) => [row.topic, "name"] },
    { label: "Publisher", cell: (row) => [row.node, "muted"] },
    { label: "Last value", cell: (row) => [row.is_retained ? "kept" : "–", "muted"] },
    counted("Published/s", (row) => row.per_second),
    counted("Published", (row) => row.published),
    counted("Subscribers", (row) => row.subscribers),
  ];
  return new Table("Publishers", columns, { key: (row) => `${row.node} ${row.topic}`, sort: [[4, true], [0, false]], shown: SHOWN });
}

function subscriberTable() {
  /** @type {Column<Subscriber>[]} */
  const columns = [
    { label: "Filter", cell: (row) => [row.filter, "name"] },
    { label: "Subscriber", cell: (row) => row.owner },
    { label: "Node", cell: (row) => [row.node, "muted"] },
    { label: "Group", cell: (row) => [orNone(row.group), "muted"] },
    { label: "When slow", cell: (row) => [words(row.when_slow), "muted"] },
    counted("Waiting", (row) => row.waiting),
    counted("Read", (row) => row.delivered),
    counted("Dropped", (row) => row.dropped, "warn"),
  ];
  return new Table("Subscribers", columns, { key: (row) => `${row.node} ${row.id}`, sort: [[7, true], [0, false]], shown: SHOWN });
}
