//! The contract that each workflow is served with, under its own name.

use std::{collections::BTreeMap, fmt};

use qmesh::{Status, prelude::*};
use serde_json::Value;

use crate::tickets::Exchange;

/// Maximum names among a run's untaken signals. Further ones count under `*`.
const UNTAKEN_NAMES_MAX: usize = 32;

/// The runs of a workflow. The key is the id of the run.
#[qmesh::service(name = "workflow.Runs")]
pub trait Runs {
    /// Starts the run, unless it exists. Fails if it exists with another input.
    #[idempotent]
    async fn start(&mut self, cx: &Context, input: Option<Value>) -> Result<RunInfo, Status>;
    /// Stores a signal until the run waits for it. Use an idempotency key to repeat this safely.
    async fn signal(&mut self, cx: &Context, name: String, value: Option<Value>) -> Result<RunInfo, Status>;
    /// Makes the run stop and compensate.
    #[idempotent]
    async fn cancel(&mut self, cx: &Context) -> Result<RunInfo, Status>;
    /// Ends the run at once, without compensation.
    #[idempotent]
    async fn terminate(&mut self, cx: &Context) -> Result<RunInfo, Status>;
    /// Tries a blocked run again, or the failing operations of a run without their backoff. A run that waits for
    /// permits asks for them again.
    async fn retry(&mut self, cx: &Context) -> Result<RunInfo, Status>;
    /// Gives up the operations that block the run or keep failing, or that hang while it is cancelled or compensating.
    async fn skip(&mut self, cx: &Context) -> Result<RunInfo, Status>;
    /// Describes the run.
    #[idempotent]
    async fn status(&self, cx: &Context) -> Result<RunInfo, Status>;
    /// Sends one item when the run has ended. Call it again if the stream fails.
    async fn result(&self, cx: &Context) -> Result<Receiver<RunInfo>, Status>;
    /// Like `result`, but also sends an item now, and after changes of the status or the progress.
    async fn watch(&self, cx: &Context) -> Result<Receiver<RunInfo>, Status>;
    /// Starts the run as the child of another. Only for nodes.
    #[internal]
    async fn start_child(&mut self, cx: &Context, input: Value, parent: Parent) -> Result<(), Status>;
    /// Cancels the run if it is still the child of this operation. Only for nodes.
    #[internal]
    async fn cancel_child(&mut self, cx: &Context, operation: String) -> Result<(), Status>;
    /// Reports the end of a child. Only for nodes.
    #[internal]
    async fn child_ended(&mut self, cx: &Context, operation: String, child: RunInfo) -> Result<(), Status>;
    /// Stores a signal. First starts a run with the input, if none has this id or that one has ended.
    async fn signal_with_start(
        &mut self,
        cx: &Context,
        input: Option<Value>,
        name: String,
        value: Option<Value>,
    ) -> Result<RunInfo, Status>;
    /// Continues a failed run where it has failed, or `from` the operation with this name or number.
    async fn resume(&mut self, cx: &Context, from: Option<String>) -> Result<RunInfo, Status>;
    /// Passes the tickets of a run to the entity of a limit. Only for nodes.
    #[internal]
    async fn exchange_tickets(&mut self, cx: &Context, run: String, exchange: Exchange)
    -> Result<(), Status>;
    /// Lets the operations with these tickets start. Only for nodes.
    #[internal]
    async fn grant_tickets(
        &mut self,
        cx: &Context,
        limiter: String,
        tickets: Vec<String>,
    ) -> Result<(), Status>;
    /// Continues a child that has not completed, for its resumed parent. Only for nodes.
    #[internal]
    async fn resume_child(&mut self, cx: &Context, parent: Parent) -> Result<(), Status>;
}

/// The state of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct RunInfo {
    /// What the run is doing, or how it has ended.
    pub status: RunStatus,
    /// The current operations, or why the run is retrying, is blocked or has failed.
    pub detail: String,
    /// The version of the program that has started or restarted the run.
    pub version: u32,
    /// The number of times that the run has restarted with an empty journal.
    pub restarts: u32,
    /// When the run started, in Unix milliseconds.
    pub started_ms: u64,
    /// When it got its status, in Unix milliseconds.
    pub since_ms: u64,
    /// The latest progress that the function has reported, or null.
    pub progress: Value,
    /// The result of a completed run, or null.
    pub output: Value,
    /// The attributes by which the run can be found.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// How many signals of each name were left when the run ended, or were taken by a branch that then lost a race.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub untaken_signals: BTreeMap<String, u32>,
}

/// What a run is doing, or how it has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RunStatus {
    /// A step or a call is in progress.
    #[default]
    Running,
    /// It waits for a time, a signal, a child or a permit.
    Waiting,
    /// A step, a call or a compensation has failed, and is tried again.
    Retrying,
    /// It is undoing its work after an error or a cancellation.
    Compensating,
    /// It cannot continue without other code or an operator.
    Blocked,
    /// The function has returned a value.
    Completed,
    /// The function has returned an error, and the run is compensated.
    Failed,
    /// It was cancelled, and is compensated.
    Cancelled,
    /// It was ended without compensation.
    Terminated,
}

/// The operation that has started a child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub struct Parent {
    pub(crate) workflow: String,
    pub(crate) id: String,
    pub(crate) operation: String,
}

impl RunInfo {
    pub(crate) fn add_untaken(&mut self, signal: &str) {
        let has_room =
            self.untaken_signals.len() < UNTAKEN_NAMES_MAX || self.untaken_signals.contains_key(signal);
        let count = self.untaken_signals.entry(if has_room { signal } else { "*" }.to_owned()).or_default();
        *count = count.saturating_add(1);
    }
}

impl Parent {
    /// Whether both are operations of one run, whether it was resumed between them or not.
    pub(crate) fn is_same_run(&self, other: &Self) -> bool {
        (&self.workflow, &self.id) == (&other.workflow, &other.id)
            && self.operation.split(['r', '-']).next() == other.operation.split(['r', '-']).next()
    }

    /// Whether this is an earlier run with the same id, or the same run before a resumption. The id of an operation starts with its run's time.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        (&self.workflow, &self.id) == (&other.workflow, &other.id)
            && self.operation.split('-').next() < other.operation.split('-').next()
    }
}

impl RunStatus {
    pub(crate) const ALL: [Self; 9] = [
        Self::Running,
        Self::Waiting,
        Self::Retrying,
        Self::Compensating,
        Self::Blocked,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
        Self::Terminated,
    ];

    /// Whether the status is final.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Cancelled | Self::Terminated)
    }
}

impl fmt::Display for RunStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
