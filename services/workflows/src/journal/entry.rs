//! One operation of a run, as its row stores it. Pure.

use std::fmt;

use bytes::Bytes;
use qmesh::{
    Failure,
    durable::{StoredCall, StoredResponse},
};
use serde::{Deserialize, Serialize};

use crate::{stop::Stop, tickets::Ticket};

/// The number of the entry that has started a branch, and the branch's index. `None` is the function itself.
pub(crate) type BranchId = Option<(usize, usize)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    #[default]
    Step,
    Call,
    Sleep,
    Signal,
    Child,
    All,
    Race,
    Undo,
    Clock,
    Mark,
    Patch,
}

/// One operation. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) started: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) branch: BranchId,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) fingerprint: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ended: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<Outcome>,
    /// The end of a sleep, of the wait for a signal, or of a backoff.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) until: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) failures: u32,
    /// Why the last attempt has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) error: Option<String>,
    /// Whether the next attempt needs an operator, because of that error.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_blocked: bool,
    /// The call, until it has a response.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) call: Option<Box<StoredCall>>,
    /// How often a crash or a move has interrupted the step.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) resumptions: u32,
    /// Since when an attempt without an outcome may have taken effect.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) unknown_since: Option<u64>,
    /// How often the call has got a new idempotency key, after a rejection.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) rejections: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) child: Option<ChildRun>,
    /// The branch that has won the race, or has failed first. For the mark of a failure, the operation that caused it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) first: Option<usize>,
    /// What its [id](crate::ids) is made of. Empty in a run of format 1.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) key: String,
    /// The hash of a step's declared arguments, or of the items of `each`. 0 if the code has not told them.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) content: u64,
    /// The place of its outcome among those of all branches.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) order: Option<u32>,
    /// How many of those outcomes had come when it began in a branch, or in a remote function.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) seen: u32,
    /// How many scalars of the result its type has ignored at first. A replay must not ignore more.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ignored: Option<usize>,
    /// How many branches of a fork run at once.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) width: Option<usize>,
    /// The version of the program that has recorded a patch.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) version: u32,
    /// The number of the signal that it has taken.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) message: Option<u64>,
    /// Whether that signal returns to the inbox if its branch is compensated.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) puts_back: bool,
    /// Whether the signal was put back, or reported as untaken.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_released: bool,
    /// The latest checkpoint of a step's heartbeats.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) checkpoint: Option<Bytes>,
    /// The process that runs an attempt of the step, unless it has handed the run over.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) process: Option<u64>,
    /// Whether that attempt is [isolated](crate::crashes).
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_isolated: bool,
    /// The crashes since the step's last finished attempt, and those among them during its isolation.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) crashes: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) isolated_crashes: u32,
    /// Its places in the queues of [limits](crate::Limit).
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) tickets: Vec<Ticket>,
    /// Whether a remote function has cancelled it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_withdrawn: bool,
    /// Whether a resumption has removed its outcome, so that a remote function has to tell its call or its time again.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_reset: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Done,
    Value(Bytes),
    Stopped(Stop),
    Response(StoredResponse),
    Failure(Failure),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChildRun {
    pub(crate) workflow: String,
    pub(crate) id: String,
    pub(crate) is_cancelled: bool,
    /// Whether the code has chosen the id.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) has_own_id: bool,
    /// Whether it had started when its parent was resumed. The entry's call then resumes it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_resumed: bool,
}

// === impl Entry, Outcome, Kind ===

impl Entry {
    pub(crate) fn new(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned(), ..Self::default() }
    }

    pub(crate) fn end(&mut self, outcome: Outcome, now: u64) {
        (self.outcome, self.ended, self.is_blocked) = (Some(outcome), Some(now), false);
        (self.call, self.unknown_since, self.checkpoint, self.process) = Default::default();
    }

    /// Whether the function waits for its outcome.
    pub(crate) const fn is_awaited(&self) -> bool {
        !matches!(self.kind, Kind::Undo | Kind::Clock | Kind::Mark | Kind::Patch)
    }

    /// Whether it has failed permanently.
    pub(crate) fn is_rejected(&self) -> bool {
        matches!(&self.outcome, Some(Outcome::Stopped(stop)) if stop.is_permanent())
    }

    /// The hash of the arguments of a step, call, child or compensation. 0 if they are unknown.
    pub(crate) const fn arguments_hash(&self) -> u64 {
        match self.kind {
            Kind::Step => self.content,
            Kind::Call | Kind::Child | Kind::Undo => self.fingerprint,
            _ => 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let call = self.call.as_ref().map_or(0, |call| call.arguments().len());
        self.name.len()
            + call
            + self.checkpoint.as_ref().map_or(0, Bytes::len)
            + self.outcome.as_ref().map_or(0, Outcome::bytes)
    }
}

impl Outcome {
    pub(crate) fn cancelled() -> Self {
        Self::Stopped(Stop::cancelled())
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        matches!(self, Self::Stopped(stop) if stop.is_cancelled())
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Value(body) | Self::Response(StoredResponse { body, .. }) => body.len(),
            Self::Done | Self::Stopped(_) | Self::Failure(_) => 0,
        }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            Self::Done | Self::Value(_) => None,
            Self::Stopped(stop) => Some(stop.message()),
            Self::Response(response) => response.error.as_deref(),
            Self::Failure(failure) => Some(failure.detail()),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind, self.name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
