//! Why a mailbox did not do what was asked.

use qmesh::{CallError, Failure, Outcome};
use serde::{Deserialize, Serialize};

/// Why a mailbox did not do what was asked. [`outcome`](Self::outcome) says whether it may have done it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MailboxError {
    /// A bound is reached, or the disk is nearly full.
    #[error("not executed: full: {0}")]
    Full(String),
    /// The caller has no right to do this.
    #[error("not executed: refused: {0}")]
    Refused(String),
    /// A name, a size or a setting is not valid.
    #[error("not executed: {0}")]
    Invalid(String),
    /// The node of this name has the mailbox, or some of its messages, and is away.
    #[error("not executed: the mailbox is on {0}, which is away")]
    Away(String),
    /// The lease had ended. Nothing has changed, and the message comes again.
    #[error("not executed: lease lost")]
    LeaseLost,
    /// The mailbox is at the instance on this node. Clients follow by themselves.
    #[error("not executed: the mailbox is on {0}; ask that node")]
    Elsewhere(String),
    /// The mailbox moves between instances, or its instance starts. Clients try again for ten seconds.
    #[error("not executed: the mailbox moves to another node, or its node starts")]
    Moving,
    /// The store failed. It may have stored the change.
    #[error("outcome unknown: the store failed: {0}")]
    Store(String),
    /// The call failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl MailboxError {
    /// What is known of the execution. A send may always be repeated with the same id.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Failed(failure) => failure.outcome(),
            Self::Store(_) => Outcome::Unknown,
            _ => Outcome::NotExecuted,
        }
    }
}

// === impl MailboxError ===

impl From<CallError<Self>> for MailboxError {
    fn from(error: CallError<Self>) -> Self {
        error.lift()
    }
}
