//! Leases: how a receiver requests messages and settles their deliveries.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::mailbox::{Acting, MailboxError, Seq, limits::millis};

/// Default number of messages that a receiver may hold.
const PREFETCH: u32 = 16;
/// The largest prefetch.
pub(super) const PREFETCH_MAX: u32 = 4096;
/// Default duration of a lease. An expired lease counts as a failed attempt.
const LEASE: Duration = Duration::from_secs(30);
/// The shortest lease.
const LEASE_MIN: Duration = Duration::from_millis(100);
/// The longest lease.
const LEASE_MAX: Duration = Duration::from_secs(12 * 60 * 60);
/// Maximum length of the failure reason that a receiver gives. Longer reasons are truncated.
const WHY_BYTES_MAX: usize = 512;

/// The mailbox and options for receiving. A mailbox name converts into this type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Receive {
    pub(super) mailbox: String,
    #[serde(default = "prefetch")]
    pub(super) prefetch: u32,
    #[serde(default = "lease_ms")]
    pub(super) lease_ms: u64,
    /// The external client on whose behalf a listener receives, if any.
    #[serde(default)]
    pub(super) acting: Option<Acting>,
}

/// The right to settle one delivery. Only the receiver has this token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lease {
    pub(super) seq: Seq,
    pub(super) token: u64,
}

/// An action on a lease. Every variant settles the lease, except `Renew`, which extends it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// Deletes the message, which was handled.
    Ack,
    /// Redelivers the message immediately. The attempt does not count.
    Release,
    /// Counts a failed attempt. The message is redelivered after a backoff, or becomes a dead letter with
    /// this reason.
    Fail(String),
    /// Makes the message a dead letter with this reason.
    Reject(String),
    /// Restarts the lease's duration.
    Renew,
}

/// A request to settle or renew a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The lease.
    pub lease: Lease,
    /// The action to apply.
    pub ending: Ending,
}

const fn prefetch() -> u32 {
    PREFETCH
}

fn lease_ms() -> u64 {
    millis(LEASE)
}

impl Ending {
    /// The reason, if the attempt has failed.
    pub(super) fn error(&self) -> Option<&str> {
        if let Self::Fail(why) | Self::Reject(why) = self { Some(why) } else { None }
    }

    pub(super) fn fail(why: &str) -> Self {
        Self::Fail(truncate_reason(why))
    }

    pub(super) fn reject(why: &str) -> Self {
        Self::Reject(truncate_reason(why))
    }

    /// The name of the operation in traces.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Ack => "ack",
            Self::Release => "release",
            Self::Fail(_) => "fail",
            Self::Reject(_) => "reject",
            Self::Renew => "extend",
        }
    }
}

fn truncate_reason(why: &str) -> String {
    why[..why.floor_char_boundary(WHY_BYTES_MAX)].to_owned()
}

impl Receive {
    /// Receives from this mailbox.
    pub fn of(mailbox: impl Into<String>) -> Self {
        Self { mailbox: mailbox.into(), prefetch: PREFETCH, lease_ms: lease_ms(), acting: None }
    }

    /// Sets the maximum number of unsettled deliveries, or the batch size of a fetch (default 16, at most
    /// 4096).
    pub const fn prefetch(mut self, messages: u32) -> Self {
        self.prefetch = messages;
        self
    }

    /// Sets the lease duration: how long a message stays leased after its receiver disappears (default 30 s).
    pub fn lease(mut self, time: Duration) -> Self {
        self.lease_ms = millis(time);
        self
    }

    /// How often a receiver renews its leases.
    #[must_use]
    pub const fn renewal_period(&self) -> Duration {
        Duration::from_millis(self.lease_ms / 3)
    }

    pub(super) fn check(&self) -> Result<(), MailboxError> {
        if !(1..=PREFETCH_MAX).contains(&self.prefetch) {
            return Err(MailboxError::Invalid(format!("the prefetch must be 1 to {PREFETCH_MAX} messages")));
        }
        if !(LEASE_MIN..=LEASE_MAX).contains(&Duration::from_millis(self.lease_ms)) {
            return Err(MailboxError::Invalid("a lease must last 100 ms to 12 h".to_owned()));
        }
        Ok(())
    }
}

// === impl Receive ===

impl From<&str> for Receive {
    fn from(mailbox: &str) -> Self {
        Self::of(mailbox)
    }
}

impl From<String> for Receive {
    fn from(mailbox: String) -> Self {
        Self::of(mailbox)
    }
}
