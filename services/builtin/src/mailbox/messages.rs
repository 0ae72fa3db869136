//! `mailbox.Messages`: the mailbox API for external clients, through a gateway or NATS requests.
//!
//! Every instance serves it alongside `mailbox.Mailbox`. Its methods use no streams and only described types,
//! and any instance handles calls for any mailbox.

mod handler;
mod lease_text;

use std::collections::BTreeMap;

use qmesh::{Cause, Code, Context, Describe, ErrorCode, Outcome, Reason, identity::Role};
use serde::{Deserialize, Serialize};

pub(super) use self::handler::server;
#[cfg(any(test, feature = "__fuzzing"))]
pub use self::lease_text::services_lease;
use crate::{Content, mailbox::MailboxError};

/// Mailboxes keep each message on disk until a worker has acknowledged it. A worker fetches messages, and then acks,
/// releases, fails or rejects each one by its lease.
#[qmesh::service(name = "mailbox.Messages")]
#[allow(clippy::too_many_arguments, clippy::allow_attributes, reason = "they are the fields of a request")]
pub(super) trait Messages {
    /// Stores a message, and replies once it is on disk.
    ///
    /// Messages with the same `id` and sender are deduplicated for ten minutes, so a send with an id is safe
    /// to retry. Messages with the same `key` are delivered one at a time, in order. `delay_ms` delays
    /// delivery, and `ttl_ms` after that the message becomes a dead letter (default: 14 days).
    #[writes]
    async fn send(
        &self,
        cx: &Context,
        mailbox: String,
        payload: Content,
        id: Option<String>,
        key: Option<String>,
        delay_ms: Option<u64>,
        ttl_ms: Option<u64>,
        content_type: Option<String>,
        headers: Option<BTreeMap<String, String>>,
    ) -> Result<Sent, MessagesError>;

    /// Leases up to `max` messages (default 1), each for `lease_ms` (default 30000).
    ///
    /// Waits up to `wait_ms` for the first message (default 0), but replies before the call's deadline. The
    /// list is empty if no message is ready.
    #[writes]
    async fn fetch(
        &self,
        cx: &Context,
        mailbox: String,
        max: Option<u32>,
        wait_ms: Option<u32>,
        lease_ms: Option<u32>,
    ) -> Result<Vec<Fetched>, MessagesError>;

    /// Renews the lease for the duration that the fetch requested.
    #[writes]
    async fn extend(&self, cx: &Context, lease: String) -> Result<(), MessagesError>;

    /// Acknowledges the message, which is never redelivered.
    #[writes]
    async fn ack(&self, cx: &Context, lease: String) -> Result<(), MessagesError>;

    /// Releases the message for immediate redelivery. The attempt does not count.
    #[writes]
    async fn release(&self, cx: &Context, lease: String) -> Result<(), MessagesError>;

    /// Reports a failed attempt. The message is redelivered with backoff. After its last attempt, it becomes
    /// a dead letter with this reason.
    #[writes]
    async fn fail(&self, cx: &Context, lease: String, reason: Option<String>) -> Result<(), MessagesError>;

    /// Makes the message a dead letter immediately, with this reason.
    #[writes]
    async fn reject(&self, cx: &Context, lease: String, reason: Option<String>) -> Result<(), MessagesError>;
}

/// The receipt for a message that is on disk.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub(super) struct Sent {
    /// The id of the message.
    id: String,
    /// Whether the message was a duplicate. The mailbox keeps the earlier message.
    is_repeat: bool,
}

/// A leased message.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub(super) struct Fetched {
    /// The token that extends or settles this delivery, at any gateway. Any caller that holds it can use it.
    lease: String,
    /// The id of the message. Together with the sender, it identifies a redelivery.
    id: String,
    /// The sender: `node/NAME` or `client/NAME`.
    sender: String,
    /// The payload: as text if it is UTF-8 of up to 512 KiB.
    payload: Content,
    /// The number of delivery attempts, including this one.
    attempts: u32,
    /// When it was stored, in milliseconds since 1970.
    unix_ms: u64,
    /// Its key.
    key: Option<String>,
    /// The payload's media type.
    content_type: Option<String>,
    /// Its headers.
    headers: BTreeMap<String, String>,
    /// Whether the sender has signed it. The instance has checked the signature.
    is_signed: bool,
    /// Why it is a dead letter.
    dead: Option<String>,
    /// W3C's `traceparent` for the work on this message, if it belongs to a trace.
    traceparent: Option<String>,
}

/// An error from a mailbox operation.
#[derive(Debug, thiserror::Error, Serialize, Deserialize, Describe)]
#[error("{message}")]
pub(super) struct MessagesError {
    /// The machine-readable kind of error.
    kind: ErrorKind,
    /// The human-readable description.
    message: String,
    #[serde(skip)]
    cause: Option<Cause>,
}

/// The kind of error. Nothing has changed unless it is `unknown`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub(super) enum ErrorKind {
    /// A name, a size or a lease is not valid.
    Invalid,
    /// The caller lacks permission.
    Refused,
    /// The lease has ended already.
    LeaseLost,
    /// The mailbox or the disk is full.
    Full,
    /// The mailbox is moving, or its node is unavailable.
    Unavailable,
    /// The call may have taken effect.
    Unknown,
}

// === impl MessagesError ===

impl MessagesError {
    /// The error of a send, which for an external client names only the limits of its own mailbox.
    pub(super) fn of_send(error: MailboxError, cx: &Context) -> Self {
        match error {
            MailboxError::Full(_) if cx.original_caller().role() == Role::Client => {
                Self { cause: error.marked_cause_of_send(&cx.node_ref()), ..error.into() }
            }
            other => other.into(),
        }
    }
}

impl From<MailboxError> for MessagesError {
    fn from(error: MailboxError) -> Self {
        let kind = match &error {
            _ if error.outcome() == Outcome::Unknown => ErrorKind::Unknown,
            MailboxError::Invalid(_) => ErrorKind::Invalid,
            MailboxError::Refused(_) => ErrorKind::Refused,
            MailboxError::Failed(failure) if failure.reason() == Reason::Refused => ErrorKind::Refused,
            MailboxError::Failed(failure) if failure.retry_after().is_some() => ErrorKind::Full,
            MailboxError::LeaseLost => ErrorKind::LeaseLost,
            MailboxError::Full(_) => ErrorKind::Full,
            _ => ErrorKind::Unavailable,
        };
        let cause = error.marked_cause().or_else(|| match kind {
            ErrorKind::Unknown | ErrorKind::Unavailable => Some(Cause::Internal),
            _ => Cause::of(&error, Some(Code::PermissionDenied)),
        });
        Self { kind, message: error.to_string(), cause }
    }
}

impl ErrorCode for MessagesError {
    fn code(&self) -> Code {
        match self.kind {
            ErrorKind::Invalid => Code::InvalidArgument,
            ErrorKind::Refused => Code::PermissionDenied,
            ErrorKind::LeaseLost => Code::Aborted,
            ErrorKind::Full => Code::ResourceExhausted,
            ErrorKind::Unavailable => Code::Unavailable,
            ErrorKind::Unknown => Code::Unknown,
        }
    }

    fn marked_cause(&self) -> Option<Cause> {
        self.cause
    }
}
