//! What an instance says of its mailboxes, for the console, the command line and metrics.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{
    HumanDuration, NodeRef,
    metrics::{Metric, MetricKind, Reading},
};
use serde::{Deserialize, Serialize};

use crate::mailbox::{Member, instance::Instance, limits::millis, mailbox_state::Counts};

/// How many mailboxes a report lists: those in trouble, and then the fullest. The rest are counted.
const ROWS_MAX: usize = 1000;

/// The mailboxes of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The name of the node.
    pub node: String,
    /// Why the node gave no report, if it gave none.
    pub silent: Option<String>,
    /// Its mailboxes.
    pub mailboxes: Vec<MailboxRow>,
    /// How many further mailboxes it has.
    pub unlisted: u64,
    /// Why it refuses all sends, if it does.
    pub full: Option<String>,
    /// Whether that is because of the ids that it remembers, and not because of messages.
    #[serde(default)]
    pub is_full_of_ids: bool,
    /// The identity of its store, if that has one.
    #[serde(default)]
    pub store: Option<String>,
    /// Whether it has another store than before, and so serves no mailbox.
    #[serde(default)]
    pub has_lost_store: bool,
    /// How long the present operation of its store has taken, in milliseconds.
    #[serde(default)]
    pub store_wait_ms: u64,
    /// Whether its store is one that all instances share. `None` if the node did not say.
    #[serde(default)]
    pub is_shared: Option<bool>,
    /// The instances that share the mailboxes. Empty if the store is shared.
    pub members: BTreeMap<String, Member>,
    /// The members that have mailboxes, and are away.
    pub away: Vec<String>,
}

/// A mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MailboxRow {
    /// Its name.
    pub name: String,
    /// How many messages it has, without the dead letters.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
    /// How many messages receivers have at the moment.
    pub leased: u64,
    /// How many receivers wait for messages.
    pub receivers: u64,
    /// How long its first message has been due, in milliseconds.
    pub oldest_ms: u64,
    /// The same for people.
    pub oldest_text: String,
    /// How many messages came in the last second.
    pub sent_per_second: u64,
    /// How many were acknowledged in the last second.
    pub acked_per_second: u64,
    /// How many dead letters it has.
    pub dead: u64,
    /// How many messages wait for room among the dead letters, and are not delivered.
    pub stuck: u64,
    /// How many of the dead letters stand for rows that the store has damaged.
    #[serde(default)]
    pub damaged: u64,
    /// Whether its settings were damaged, so that only its owner may use it.
    #[serde(default)]
    pub has_lost_settings: bool,
    /// How many of its messages wait for the end of their delay.
    #[serde(default)]
    pub delayed: u64,
    /// Why it has refused a message for lack of room, unless a message has left since.
    #[serde(default)]
    pub full: Option<String>,
}

/// The present run of an instance, for its metrics.
pub(super) type Observed = Arc<Mutex<Weak<Instance>>>;

impl Instance {
    fn rows(&self) -> Vec<MailboxRow> {
        self.with(|state| state.mailboxes.values().map(|queues| queues.row(self.now())).collect())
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
            mailboxes,
            unlisted,
            full: state.check_room(0).err().map(|full| full.to_string()),
            is_full_of_ids: state.is_full_of_ids(),
            store: state.store.as_ref().map(|store| store.id.to_string()),
            has_lost_store: state.has_lost_store(),
            store_wait_ms: millis(self.store_wait()),
            is_shared: Some(state.is_shared),
            members: state.members.stored.members.clone(),
            away: state.members.away().cloned().collect(),
        })
    }
}

/// Exports the metrics of an instance with those of its node.
pub(super) fn observe(node: &NodeRef, observed: &Observed) {
    let observe = |name, unit, kind, description, read: fn(&Instance) -> Vec<Reading>| {
        let observed = Arc::clone(observed);
        let read = move || observed.lock().upgrade().map_or_else(Vec::new, |instance| read(&instance));
        node.observe(&Metric { name, unit, kind, description }, read);
    };
    observe(
        "qmesh.mailbox.events",
        "{message}",
        MetricKind::Counter,
        "What happened to messages of mailboxes.",
        |instance| {
            let Counts { accepted, refused, delivered, acked, failed, dead } =
                instance.with(|state| state.counts);
            let ends = ["accepted", "full", "delivered", "acked", "failed", "dead"].into_iter();
            let counts = ends.zip([accepted, refused, delivered, acked, failed, dead]);
            counts.map(|(end, count)| Reading::labelled(count, "qmesh.end", end)).collect()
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
