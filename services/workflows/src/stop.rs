//! The error of a workflow and of its operations.

use std::fmt::Display;

use qmesh::prelude::*;
use serde_json::Value;

/// Maximum length of a stored error message. The rest is cut off.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Why an operation, a branch or a run has no result. A run that returns it is compensated.
///
/// `?` converts any error or string into it. For that reason it has a [`message`](Self::message) instead of
/// `Display`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub struct Stop {
    pub(crate) cause: Cause,
    message: String,
    /// The input of a restart.
    #[serde(skip)]
    pub(crate) restart: Option<Box<Value>>,
    /// Whether the process of a remote attempt has gone, so that the attempt has no outcome.
    #[serde(skip)]
    pub(crate) is_interrupted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    Error,
    Permanent,
    Timeout,
    Cancelled,
}

impl Stop {
    /// An error after which a [step](crate::Flow::step) is not retried.
    pub fn permanent(message: impl Display) -> Self {
        Self::new(Cause::Permanent, message)
    }

    /// What has happened.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Whether a signal or the last attempt of a step has timed out.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        self.cause == Cause::Timeout
    }

    /// Whether a step has failed [permanently](Self::permanent).
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        self.cause == Cause::Permanent
    }

    /// Whether the run or the branch was cancelled. All its further operations fail in the same way.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.cause == Cause::Cancelled
    }

    pub(crate) fn new(cause: Cause, message: impl Display) -> Self {
        Self { cause, message: shortened(message), restart: None, is_interrupted: false }
    }

    pub(crate) fn interrupted() -> Self {
        Self { is_interrupted: true, ..Self::new(Cause::Error, "its process has gone") }
    }

    pub(crate) fn cancelled() -> Self {
        Self::new(Cause::Cancelled, "cancelled")
    }
}

impl<E: Display> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::new(Cause::Error, error)
    }
}

pub(crate) fn shortened(message: impl Display) -> String {
    let mut text = format!("{message:#}");
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}
