//! Reports on an instance's mailboxes, for the console, the CLI and metrics.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{
    HumanDuration, NodeRef, ServiceClient as _,
    diagnostics::Backlog,
    metrics::{Metric, MetricKind, Reading},
};
use serde::{Deserialize, Serialize};

use crate::{
    mailbox::{Member, SERVICE, instance::Instance, limits::millis, mailbox_state::Counts},
    overview::{REPORT_MAX, reports},
};

/// Maximum mailboxes that a report lists: first those with problems, then the fullest. The rest are only
/// counted.
const ROWS_MAX: usize = 1000;
/// Maximum mailboxes that the node's history gets at a time, the fullest first.
const BACKLOGS_MAX: usize = 16;

/// The mailboxes of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The name of the node.
    pub node: String,
    /// The error, if the node did not return a report.
    pub silent: Option<String>,
    /// Its mailboxes.
    pub mailboxes: Vec<MailboxRow>,
    /// The number of mailboxes omitted from the list.
    pub unlisted: u64,
    /// The reason, if the instance is rejecting all sends.
    pub full: Option<String>,
    /// Whether the instance is full of deduplication ids rather than messages.
    #[serde(default)]
    pub is_full_of_ids: bool,
    /// The identity of its store, if that has one.
    #[serde(default)]
    pub store: Option<String>,
    /// Whether its store was replaced, in which case it serves no mailboxes.
    #[serde(default)]
    pub has_lost_store: bool,
    /// How long the current store operation has been running, in milliseconds.
    #[serde(default)]
    pub store_wait_ms: u64,
    /// Whether all instances share its store. `None` if the node did not report this.
    #[serde(default)]
    pub is_shared: Option<bool>,
    /// Always true, unless the instance is silent. The command of 0.1.4 checks it before a drain; remove with 0.1.6.
    #[serde(default)]
    pub follows_drains: bool,
    /// The deduplication window in milliseconds. Senders of 0.1.4 retry for only 30 s without it.
    #[serde(default)]
    pub deduplication_ms: Option<u64>,
    /// The instances that share the mailboxes. Empty if the store is shared.
    pub members: BTreeMap<String, Member>,
    /// The members that hold mailboxes and are unavailable.
    pub away: Vec<String>,
}

/// The statistics of one mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MailboxRow {
    /// Its name.
    pub name: String,
    /// The number of messages, excluding dead letters.
    pub messages: u64,
    /// The size of these messages in bytes.
    pub bytes: u64,
    /// The number of messages currently leased.
    pub leased: u64,
    /// The number of receivers waiting for messages.
    pub receivers: u64,
    /// How long its first message has been due, in milliseconds.
    pub oldest_ms: u64,
    /// `oldest_ms` in human-readable form.
    pub oldest_text: String,
    /// The number of messages received in the last second.
    pub sent_per_second: u64,
    /// The number of messages acknowledged in the last second.
    pub acked_per_second: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of messages that are undeliverable and waiting for space in the dead-letter queue.
    pub stuck: u64,
    /// The number of dead letters that represent damaged rows.
    #[serde(default)]
    pub damaged: u64,
    /// Whether its settings were damaged, so that only its owner may use it.
    #[serde(default)]
    pub has_lost_settings: bool,
    /// The number of delayed messages.
    #[serde(default)]
    pub delayed: u64,
    /// Why the mailbox last rejected a message as full. Cleared when a message leaves.
    #[serde(default)]
    pub full: Option<String>,
}

/// The currently running instance, for metrics.
pub(super) type CurrentInstance = Arc<Mutex<Weak<Instance>>>;

impl Instance {
    /// Collects the reports of all instances.
    pub(super) async fn overview(&self) -> Vec<NodeReport> {
        let replies = self.client.each(|one| async move { one.report().timeout(REPORT_MAX).await }).await;
        reports(replies, |node, why| NodeReport { node, silent: Some(why), ..NodeReport::default() })
    }

    pub(super) fn rows(&self) -> Vec<MailboxRow> {
        self.with(|state| {
            state.mailboxes.values().map(|queues| queues.report_row(self.now().unix_ms)).collect()
        })
    }

    pub(super) fn report(&self) -> NodeReport {
        let mut mailboxes = self.rows();
        let unlisted = mailboxes.len().saturating_sub(ROWS_MAX) as u64;
        mailboxes.sort_by_key(|row| {
            Reverse((
                row.stuck + row.damaged,
                row.full.is_some() || row.has_lost_settings,
                row.messages + row.dead,
            ))
        });
        mailboxes.truncate(ROWS_MAX);
        for row in mailboxes.iter_mut().filter(|row| row.messages > row.delayed) {
            row.oldest_text = HumanDuration(Duration::from_millis(row.oldest_ms)).to_string();
        }
        self.with(|state| NodeReport {
            node: state.name.clone(),
            silent: None,
            deduplication_ms: Some(millis(state.limits.deduplication)),
            mailboxes,
            unlisted,
            full: state.check_capacity(0).err().map(|full| full.to_string()),
            is_full_of_ids: state.is_full_of_ids(),
            store: state.store.as_ref().map(|store| store.id.to_string()),
            has_lost_store: state.has_lost_store(),
            store_wait_ms: millis(self.store_wait()),
            is_shared: Some(state.is_shared),
            follows_drains: true,
            members: state.members.stored.members.clone(),
            away: state.members.unavailable().cloned().collect(),
        })
    }
}

/// The messages that are due and wait for a receiver, in the fullest mailboxes.
fn backlogs(instance: &Instance) -> Vec<Backlog> {
    let now = instance.now().unix_ms;
    let backlog = |row: MailboxRow| Backlog {
        service: SERVICE.to_owned(),
        depth: row.messages.saturating_sub(row.delayed + row.leased),
        oldest: Duration::from_millis(row.oldest_ms),
        queue: row.name,
    };
    instance.with(|state| {
        let mut fullest = Vec::from_iter(state.mailboxes.values().filter(|queues| queues.due() > 0));
        if fullest.len() > BACKLOGS_MAX {
            fullest.select_nth_unstable_by_key(BACKLOGS_MAX, |queues| Reverse(queues.due()));
        }
        fullest.into_iter().take(BACKLOGS_MAX).map(|queues| backlog(queues.report_row(now))).collect()
    })
}

/// Registers an instance's metrics and backlogs with its node.
pub(super) fn observe(node: &NodeRef, observed: &CurrentInstance) {
    let current = Arc::clone(observed);
    let read = move || current.lock().upgrade().map_or_else(Vec::new, |instance| backlogs(&instance));
    node.diagnostics().add_backlogs(read);
    let observe = |name, unit, kind, description, read: fn(&Instance) -> Vec<Reading>| {
        let observed = Arc::clone(observed);
        let read = move || observed.lock().upgrade().map_or_else(Vec::new, |instance| read(&instance));
        node.observe(&Metric { name, unit, kind, description }, read);
    };
    observe(
        "qmesh.mailbox.events",
        "{message}",
        MetricKind::Counter,
        "Mailbox message events.",
        |instance| {
            let Counts { accepted, refused, delivered, acked, failed, dead } =
                instance.with(|state| state.counts);
            let labels = ["accepted", "full", "delivered", "acked", "failed", "dead"].into_iter();
            let counts = labels.zip([accepted, refused, delivered, acked, failed, dead]);
            counts.map(|(label, count)| Reading::labelled(count, "qmesh.end", label)).collect()
        },
    );
    observe(
        "qmesh.mailbox.messages",
        "{message}",
        MetricKind::Gauge,
        "Messages in mailboxes, by state.",
        |instance| {
            let rows = instance.rows();
            let sum = |state, of: fn(&MailboxRow) -> u64| {
                Reading::labelled(rows.iter().map(of).sum(), "qmesh.state", state)
            };
            vec![
                sum("live", |row| row.messages - row.stuck),
                sum("stuck", |row| row.stuck),
                sum("dead", |row| row.dead),
            ]
        },
    );
    observe("qmesh.mailbox.oldest", "s", MetricKind::Seconds, "The age of the oldest message.", |instance| {
        vec![Reading::alone(instance.rows().iter().map(|row| row.oldest_ms).max().unwrap_or(0))]
    });
}
