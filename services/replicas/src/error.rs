//! The error of all operations.

use qmesh::{CallError, Cause, Code, Describe, ErrorCode, Failure, Outcome, Reason};
use serde::{Deserialize, Serialize};

/// The error of an operation on a map, presence or document. Only after `Unknown` may it have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize, Describe)]
#[serde(rename = "ReplicaError", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Error {
    /// The key does not have the expected revision.
    #[error("the key has revision {revision}, where 0 means absent; read it, and try again")]
    Conflict {
        /// Its current revision, or 0 if it is absent.
        revision: u64,
    },
    /// A caller lacks the right, or a rule denies the call.
    #[error("{0}")]
    Denied(String),
    /// A name, key, value or update is not valid.
    #[error("{0}")]
    Invalid(String),
    /// A size limit would be exceeded.
    #[error("{0}")]
    Limit(String),
    /// The owner is unreachable or overloaded. A retry is safe.
    #[error("{}", Cause::Internal.mark(.0))]
    Unavailable(String),
    /// The operation may have taken effect.
    #[error("{}", Cause::Internal.mark(.0))]
    Unknown(String),
}

impl Error {
    /// Whether the same operation may succeed later without any other change.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unknown(_))
    }

    /// Whether a client was refused because it holds a document that has been deleted.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        *self == Self::deleted()
    }

    /// It has no variant of its own, because gateways of 0.1.4 must understand it. So its text must not change.
    pub(crate) fn deleted() -> Self {
        Self::Denied("the document was deleted; discard this copy of it".to_owned())
    }

    /// The error of an operation that changes nothing, whose outcome therefore is never unknown.
    pub(crate) fn of_read(self) -> Self {
        if let Self::Unknown(why) = self { Self::Unavailable(why) } else { self }
    }

    pub(crate) fn stopped() -> Self {
        Self::Unavailable("this node has stopped".to_owned())
    }
}

impl ErrorCode for Error {
    fn code(&self) -> Code {
        match self {
            Self::Conflict { .. } => Code::Aborted,
            Self::Denied(_) => Code::PermissionDenied,
            Self::Invalid(_) => Code::InvalidArgument,
            Self::Limit(_) => Code::ResourceExhausted,
            Self::Unavailable(_) => Code::Unavailable,
            Self::Unknown(_) => Code::Unknown,
        }
    }

    fn marked_cause(&self) -> Option<Cause> {
        match self {
            Self::Conflict { .. } | Self::Limit(_) => Some(Cause::Public),
            Self::Unavailable(_) | Self::Unknown(_) => Some(Cause::Internal),
            Self::Denied(_) | Self::Invalid(_) => None,
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let text = failure.to_string();
        match failure.reason() {
            _ if failure.outcome() == Outcome::Unknown => Self::Unknown(text),
            Reason::Refused if failure.marked_cause().is_some_and(Cause::is_internal) => {
                tracing::warn!(target: "qmesh::replicas", cause = text, "an owner has refused a call");
                Self::Denied("the owner has refused the call; its caller's log has the cause".to_owned())
            }
            Reason::Refused => Self::Denied(text),
            Reason::BadArguments => Self::Invalid(text),
            Reason::TooLarge => Self::Limit(text),
            _ => Self::Unavailable(text),
        }
    }
}

impl From<CallError<Self>> for Error {
    fn from(error: CallError<Self>) -> Self {
        match error {
            CallError::Service(error) => error,
            CallError::Failed(failure) => failure.into(),
        }
    }
}

/// Ends a stream.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from(qmesh::Status::new(error.code(), error.to_string())).with_cause(error.marked_cause())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_a_failure_is_marked_or_left_out() {
        for outcome in [Outcome::NotSent, Outcome::NotExecuted, Outcome::Unknown] {
            for reason in [Reason::Refused, Reason::Unavailable, Reason::Panicked] {
                let error =
                    Error::from(Failure::new(outcome, reason, "secret").with_cause(Some(Cause::Internal)));
                let marks = [Cause::of(&error, None), Failure::from(error.clone()).marked_cause()];
                assert!(
                    marks == [Some(Cause::Internal); 2] || !error.to_string().contains("secret"),
                    "{error:?}"
                );
            }
        }
    }
}
