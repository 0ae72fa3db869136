//! A ready-made error for services: a code and a text.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contract::{
    code::{Code, ErrorCode},
    failure::{Failure, Reason},
};

/// An error with a code and a text, as gRPC has them. Methods from `.proto` files return it, and any
/// other method may.
///
/// It also ends a stream: after `sender.fail(status.into())`, the receiver gets a [`Failure`] with this
/// [code](Failure::code), and with the message as its [detail](Failure::detail).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    /// The kind of the error.
    pub code: Code,
    /// What happened, for people.
    pub message: String,
}

impl Status {
    /// An error of this kind.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

// === impl Status ===

impl ErrorCode for Status {
    fn code(&self) -> Code {
        self.code
    }
}

impl From<Status> for Failure {
    /// The end of a stream. The handler ran, so the outcome is *unknown*.
    fn from(status: Status) -> Self {
        Self::unknown(Reason::Cancelled, status.message).with_code(Some(status.code))
    }
}
