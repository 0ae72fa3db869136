//! Reports on a node's topics, for the console, the CLI and metrics.

use std::{cmp::Reverse, sync::Arc};

use qmesh::{
    Context, NodeRef, ServiceClient as _,
    metrics::{Metric, MetricKind, Reading},
};
use serde::{Deserialize, Serialize};

use crate::{
    overview::{REPORT_MAX, reports},
    topics::{TopicExchangeClient, WhenSlow, filters::SHORT_BYTES_MAX, hub::Hub},
};

/// Maximum subscribers that a report lists, starting with those that dropped the most messages.
const ROWS_MAX: usize = 1000;

/// The topics and subscribers of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The name of the node.
    pub node: String,
    /// The error, if the node did not return a report.
    pub silent: Option<String>,
    /// The number of messages it has published.
    pub published: u64,
    /// The number of messages its subscribers have read.
    pub delivered: u64,
    /// The number of messages for its subscribers that were dropped.
    pub dropped: u64,
    /// The number of subscriptions.
    pub subscriptions: u64,
    /// The topics to which it has published.
    pub topics: Vec<TopicRow>,
    /// Its subscriptions.
    pub subscribers: Vec<SubscriberRow>,
}

/// A topic to which a node publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicRow {
    /// The topic.
    pub topic: String,
    /// The number of messages the node has published.
    pub published: u64,
    /// The number of messages published in the last second.
    pub per_second: u64,
    /// The number of subscriptions in the mesh that match the topic.
    pub subscribers: u64,
    /// Whether the node keeps a last value.
    pub is_retained: bool,
}

/// A subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SubscriberRow {
    /// Its id on its node.
    pub id: u64,
    /// The subscriber's name.
    pub owner: String,
    /// Its filter.
    pub filter: String,
    /// Its queue group.
    pub group: Option<String>,
    /// Its overflow policy.
    pub when_slow: WhenSlow,
    /// The number of queued messages.
    pub waiting: u64,
    /// The number of messages read.
    pub delivered: u64,
    /// The number of messages dropped.
    pub dropped: u64,
}

/// Collects the reports of all nodes.
pub(super) async fn overview(cx: &Context) -> Vec<NodeReport> {
    let all = cx.client::<TopicExchangeClient>();
    let replies = all.each(|one| async move { one.report().timeout(REPORT_MAX).await }).await;
    reports(replies, |node, why| NodeReport { node, silent: Some(why), ..NodeReport::default() })
}

impl Hub {
    pub(super) fn report(&self, node: &str) -> NodeReport {
        let mut report = self.totals();
        report.subscribers.sort_by_key(|row| Reverse(row.dropped));
        report.subscribers.truncate(ROWS_MAX);
        report.topics = self.publishing.lock().table.rows();
        let filters = report.subscribers.iter_mut().map(|row| &mut row.filter);
        for name in filters.chain(report.topics.iter_mut().map(|row| &mut row.topic)) {
            if name.len() > SHORT_BYTES_MAX {
                name.replace_range(name.floor_char_boundary(SHORT_BYTES_MAX).., "…");
            }
        }
        NodeReport { node: node.to_owned(), ..report }
    }

    fn totals(&self) -> NodeReport {
        let published = self.publishing.lock().table.published;
        let all = self.subscribers.lock();
        let subscribers: Vec<_> = all.rows().collect();
        NodeReport {
            published,
            delivered: subscribers.iter().map(|row| row.delivered).fold(all.delivered, u64::saturating_add),
            dropped: subscribers.iter().map(|row| row.dropped).fold(all.dropped, u64::saturating_add),
            subscriptions: subscribers.len() as u64,
            subscribers,
            ..NodeReport::default()
        }
    }

    /// Registers this hub's metrics with its node.
    pub(super) fn observe(self: &Arc<Self>, node: &NodeRef) {
        let observe = |metric: Metric, read: fn(NodeReport) -> Vec<Reading>| {
            let hub = Arc::downgrade(self);
            node.observe(&metric, move || hub.upgrade().map_or_else(Vec::new, |hub| read(hub.totals())));
        };
        let (name, description) = ("qmesh.topics.messages", "Topic messages, by outcome.");
        observe(Metric { name, unit: "{message}", kind: MetricKind::Counter, description }, |totals| {
            let counts = [
                ("published", totals.published),
                ("delivered", totals.delivered),
                ("dropped", totals.dropped),
            ];
            counts.map(|(label, count)| Reading::labelled(count, "qmesh.end", label)).into()
        });
        let (name, description) = ("qmesh.topics.subscriptions", "Subscriptions of this node.");
        observe(Metric { name, unit: "{subscription}", kind: MetricKind::Gauge, description }, |totals| {
            vec![Reading::alone(totals.subscriptions)]
        });
    }
}
