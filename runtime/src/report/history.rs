//! The last hour of a mesh, as `qmesh history` and the console show it. Exported as `qmesh::diagnostics::history`.
//!
//! Each node keeps its own part: the calls that it made and served. So a call remains visible
//! as long as either its caller or its server runs.

mod incidents;
mod merge;
mod parts;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

pub(crate) use parts::{
    BacklogSeries, BacklogStep, CallCounts, CallSeries, HistoryQuery, NodeHistory, NodeMark, Side,
};

/// The resolution of a history.
pub(crate) const SLOT_MS: u64 = 10_000;
/// The slots that a node retains, including the current one.
pub(crate) const SLOTS: u32 = 360;

/// Selects a part of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The service whose methods are returned. By default, the history has the sums of all services that are not
    /// [internal](crate::Server::internal).
    pub service: Option<String>,
    /// How far to look back (default and maximum: an hour).
    pub since: Duration,
    /// The time that a point covers, in multiples of 10 s (default: a minute).
    pub step: Duration,
}

/// The history of a mesh, or of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct History {
    /// The start of the first step, as Unix time in milliseconds.
    pub from_unix_ms: u64,
    /// The time of the query, which is in the last step.
    pub to_unix_ms: u64,
    /// The length of a step.
    pub step_ms: u64,
    /// The latency from which calls count as slow.
    pub slow_us: u64,
    /// The sum of all rows.
    pub total: CallRow,
    /// The calls of each method of the requested service, or else of each service.
    pub rows: Vec<CallRow>,
    /// The queues that had a backlog.
    pub backlogs: Vec<BacklogRow>,
    /// The busiest keys of the requested service, or else the hot keys of all services. Hot keys come first.
    pub keys: Vec<BusyKey>,
    /// The deaths, restarts and rollouts, oldest first.
    pub marks: Vec<Mark>,
    /// What went wrong, latest first.
    pub incidents: Vec<Incident>,
    /// The nodes whose part is missing, with the reasons.
    pub silent: BTreeMap<String, String>,
}

/// The calls of a service or method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CallRow {
    /// The service, or the method. `_OTHER` collects the names that are unknown or exceed a node's limit.
    pub name: String,
    /// The sum of the points.
    pub sum: CallPoint,
    /// The steps that had calls, oldest first.
    pub points: Vec<CallPoint>,
}

/// The calls of one step. A call counts where it starts, and its failure and latency where it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CallPoint {
    /// The start of the step.
    pub unix_ms: u64,
    /// The number of calls and one-way sends.
    pub calls: u64,
    /// How many did not return a value, because the mesh failed them or the service returned an error.
    pub failed: u64,
    /// The median latency of a sample. For several nodes, methods or slots of 10 s, the mean of their medians.
    pub p50_us: Option<u64>,
    /// The 99th percentile of a sample. For several nodes, methods or slots of 10 s, the highest.
    pub p99_us: Option<u64>,
}

/// The backlog of a service's queues on all nodes, or of a named queue such as a mailbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BacklogRow {
    /// The service that holds the queue.
    pub service: String,
    /// The queue's name. Empty for the service's own queue of calls.
    pub queue: String,
    /// The steps with a backlog, oldest first.
    pub points: Vec<BacklogPoint>,
}

/// The highest readings of a backlog in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BacklogPoint {
    /// The start of the step.
    pub unix_ms: u64,
    /// The number of waiting messages, or of queued and running calls.
    pub depth: u64,
    /// How long the oldest had waited.
    pub oldest_ms: u64,
}

/// One of the busiest keys of a service with entities. A key is *hot* while its calls wait for 250 ms or more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BusyKey {
    /// The service.
    pub service: String,
    /// The first 128 bytes of the key. `None` for the hot keys that [`Config::trace_causes`](crate::Config::trace_causes)
    /// withholds.
    pub key: Option<String>,
    /// An estimate of its calls while it was among the busiest.
    pub calls: u64,
    /// The longest wait that was seen in its queue.
    pub wait_ms: u64,
    /// When it first was hot, if ever.
    pub hot_from_unix_ms: Option<u64>,
    /// When it last was hot, if ever.
    pub hot_to_unix_ms: Option<u64>,
}

/// A change that may explain a change in the calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mark {
    /// When a node first noticed it.
    pub unix_ms: u64,
    /// What kind of change it is.
    pub kind: MarkKind,
    /// The node that changed, or that reported the change.
    pub node: String,
    /// A description.
    pub text: String,
}

/// The kind of a [`Mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MarkKind {
    /// A node ended without a shutdown, or stopped responding.
    Died,
    /// A node shut down.
    Left,
    /// A node that had died or left started again.
    Restarted,
    /// A service was restarted, or failed too often for that.
    ServiceFailed,
    /// A new version of a service started, or a canary advanced or ended.
    Rollout,
    /// An operator changed the policy.
    Policy,
    /// A kind from a later version.
    #[serde(other)]
    Other,
}

/// Something that went wrong, once or several times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Incident {
    /// `errors`, `slow`, `hot_key`, `backlog`, `died` or `service_failed`.
    pub kind: &'static str,
    /// The affected service. Empty for `died` and `service_failed`.
    pub service: String,
    /// The affected method, key, queue or node, if any.
    pub subject: String,
    /// A description.
    pub text: String,
    /// When it first began.
    pub from_unix_ms: u64,
    /// When it last ended, or the time of the query.
    pub to_unix_ms: u64,
}

/// Names a key in a sentence, unless it is withheld.
pub(crate) fn key_phrase(key: Option<&str>) -> String {
    key.map_or_else(|| "a key (see `--trace-causes`)".to_owned(), |key| format!("the key `{key}`"))
}

// === impl HistoryRequest ===

impl Default for HistoryRequest {
    fn default() -> Self {
        Self { service: None, since: Duration::from_hours(1), step: Duration::from_mins(1) }
    }
}
