//! `mailbox.Messages`: the mailbox API for external clients, through a gateway or NATS requests.
//!
//! Every instance serves it alongside `mailbox.Mailbox`. Its methods use no streams and only described types,
//! and any instance handles calls for any mailbox.

mod handler;
mod lease_text;

use std::collections::BTreeMap;

use qmesh::{Code, Context, Describe, ErrorCode, Outcome, Reason};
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
    /// Stores a message, and answers when it is on disk.
    ///
    /// A mailbox accepts the same `id` of the same sender once within ten minutes, so a send with an id is safe to
    /// repeat. Messages with the same `key` are delivered one at a time, in order. `delay_ms` holds the message back,
    /// and `ttl_ms` after that it becomes a dead letter (default: 14 days).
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
    /// Waits up to `wait_ms` for the first (default 0), but answers before the call's time is over. The list is empty
    /// if no message is ready.
    async fn fetch(
        &self,
        cx: &Context,
        mailbox: String,
        max: Option<u32>,
        wait_ms: Option<u32>,
        lease_ms: Option<u32>,
    ) -> Result<Vec<Fetched>, MessagesError>;

    /// Renews the lease for the duration that the fetch requested.
    async fn extend(&self, cx: &Context, lease: String) -> Result<(), MessagesError>;

    /// The message is handled, and never comes again.
    async fn ack(&self, cx: &Context, lease: String) -> Result<(), MessagesError>;

    /// The message comes again at once. The attempt does not count.
    async fn release(&self, cx: &Context, lease: String) -> Result<(), MessagesError>;

    /// The message comes again after a growing pause. After its last attempt, it is a dead letter with this reason.
    async fn fail(&self, cx: &Context, lease: String, reason: Option<String>) -> Result<(), MessagesError>;

    /// The message is a dead letter with this reason, at once.
    async fn reject(&self, cx: &Context, lease: String, reason: Option<String>) -> Result<(), MessagesError>;
}

/// The receipt for a message that is on disk.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub(super) struct Sent {
    /// The id of the message.
    id: String,
    /// Whether the mailbox had accepted this id before. It keeps the earlier message.
    is_repeat: bool,
}

/// A leased message.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub(super) struct Fetched {
    /// Extends or ends this delivery, at any gateway. Any caller that has it can do that.
    lease: String,
    /// The id of the message. With the sender, it identifies a message that comes again.
    id: String,
    /// Who has sent it: `node/NAME` or `client/NAME`.
    sender: String,
    /// The payload: as text if it is UTF-8 of up to 512 KiB.
    payload: Content,
    /// How many deliveries have counted, this one included.
    attempts: u32,
    /// When it was stored, in milliseconds since 1970.
    unix_ms: u64,
    /// Its key.
    key: Option<String>,
    /// What the payload is.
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

/// Why a mailbox did not do what was asked.
#[derive(Debug, thiserror::Error, Serialize, Deserialize, Describe)]
#[error("{message}")]
pub(super) struct MessagesError {
    /// What happened, for programs.
    kind: ErrorKind,
    /// What happened, for people.
    message: String,
}

/// What happened. Except with `unknown`, nothing has changed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub(super) enum ErrorKind {
    /// A name, a size or a lease is not valid.
    Invalid,
    /// The caller has no right to do this.
    Refused,
    /// The lease has ended already.
    LeaseLost,
    /// The mailbox or the disk is full.
    Full,
    /// The mailbox moves, or its node is away.
    Unavailable,
    /// The call may have had its effect.
    Unknown,
}

// === impl MessagesError ===

impl From<MailboxError> for MessagesError {
    fn from(error: MailboxError) -> Self {
        let kind = match &error {
            _ if error.outcome() == Outcome::Unknown => ErrorKind::Unknown,
            MailboxError::Invalid(_) => ErrorKind::Invalid,
            MailboxError::Refused(_) => ErrorKind::Refused,
            MailboxError::Failed(failure) if failure.reason() == Reason::Refused => ErrorKind::Refused,
            MailboxError::LeaseLost => ErrorKind::LeaseLost,
            MailboxError::Full(_) => ErrorKind::Full,
            _ => ErrorKind::Unavailable,
        };
        Self { kind, message: error.to_string() }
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
}
