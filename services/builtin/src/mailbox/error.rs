//! The error type for mailbox operations.

use qmesh::{__private::is_internal, CallError, Cause, Failure, NodeRef, Outcome, Reason};
use serde::{Deserialize, Serialize};

/// An error from a mailbox operation. [`outcome`](Self::outcome) reports whether the operation may have run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MailboxError {
    /// A limit was reached, or the disk is nearly full.
    #[error("not executed: full: {}", Cause::Internal.mark(.0))]
    Full(String),
    /// The caller lacks permission.
    #[error("not executed: refused: {0}")]
    Refused(String),
    /// A name, a size or a setting is not valid.
    #[error("not executed: {0}")]
    Invalid(String),
    /// The named node holds the mailbox or some of its messages, and is unavailable.
    #[error("not executed: the mailbox is on {0}, which is unavailable")]
    Away(String),
    /// The lease had expired. Nothing changed, and the message will be redelivered.
    #[error("not executed: lease lost")]
    LeaseLost,
    /// The instance on the named node owns the mailbox. Clients follow the redirect automatically.
    #[error("not executed: the mailbox is on {0}; ask that node")]
    Elsewhere(String),
    /// The mailbox is moving between instances, or its instance is starting. Clients retry for ten seconds.
    #[error("not executed: the mailbox is moving to another node, or its node is starting")]
    Moving,
    /// The store failed. It may have stored the change.
    #[error("outcome unknown: the store failed: {}", Cause::Store.mark(.0))]
    Store(String),
    /// The call failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl MailboxError {
    /// Returns whether the operation may have run. A send is always safe to retry with the same id.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Failed(failure) => failure.outcome(),
            Self::Store(_) => Outcome::Unknown,
            _ => Outcome::NotExecuted,
        }
    }

    /// Whether the request is invalid or forbidden, so that no retry can succeed.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Failed(failure) => {
                matches!(failure.reason(), Reason::Refused | Reason::BadArguments | Reason::TooLarge)
            }
            other => matches!(other, Self::Refused(_) | Self::Invalid(_)),
        }
    }

    /// Whether external clients may read the message, if the variant alone tells.
    pub(crate) const fn marked_cause(&self) -> Option<Cause> {
        match self {
            Self::Refused(_) | Self::Invalid(_) | Self::LeaseLost | Self::Moving => Some(Cause::Public),
            Self::Store(_) => Some(Cause::Store),
            Self::Full(_) => Some(Cause::Internal),
            Self::Away(_) | Self::Elsewhere(_) | Self::Failed(_) => None,
        }
    }

    /// The same for the error of a send on behalf of an external client. The instance has withheld the limits of its
    /// node, unless its version is so old that it does not declare itself internal.
    pub(crate) fn marked_cause_of_send(&self, node: &NodeRef) -> Option<Cause> {
        match self {
            Self::Full(_) => {
                let snapshot = node.directory().snapshot();
                let mut instances = snapshot.endpoints(super::SERVICE).iter();
                let are_current =
                    instances.all(|record| record.service(super::SERVICE).is_some_and(is_internal));
                are_current.then_some(Cause::Public)
            }
            other => other.marked_cause(),
        }
    }

    /// Whether the mailbox or its instance is moving or restarting, so that a prompt retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Failed(failure) => matches!(
                failure.reason(),
                Reason::NoEndpoint
                    | Reason::Unreachable
                    | Reason::ConnectionLost
                    | Reason::Unavailable
                    | Reason::UnknownService
            ),
            other => matches!(other, Self::Elsewhere(_) | Self::Moving | Self::Store(_)),
        }
    }
}

// === impl MailboxError ===

impl From<CallError<Self>> for MailboxError {
    fn from(error: CallError<Self>) -> Self {
        error.lift()
    }
}
