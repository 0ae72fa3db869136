//! Retries of a send that may have been stored. A suspended sender can retry after the deduplication window, so
//! a retry states its age, and the instance compares that with its window.

use qmesh::{Context, NodeRef};

use crate::mailbox::{Limits, MailboxError, instance::unix_ms, limits::millis};

/// The metadata entry with the milliseconds since the first attempt, by the sender's wall clock.
const AGE_KEY: &str = "qmesh-resend-age-ms";

/// The time of a retried send's first attempt, by the instance's clock.
#[derive(Clone, Copy)]
pub(super) struct FirstAttempt {
    unix_ms: u64,
}

/// Marks a call as a retry, if it has an age.
pub(super) fn mark<T>(
    call: T,
    age_ms: Option<u64>,
    metadata: impl FnOnce(T, &'static str, String) -> T,
) -> T {
    match age_ms {
        Some(age_ms) => metadata(call, AGE_KEY, age_ms.to_string()),
        None => call,
    }
}

impl FirstAttempt {
    /// Returns `None` if the call is not a retry.
    pub(super) fn of(cx: &Context, node: &NodeRef) -> Result<Option<Self>, MailboxError> {
        let Some(age) = cx.metadata().get(AGE_KEY) else { return Ok(None) };
        let age_ms = age.parse().map_err(|error| MailboxError::Invalid(format!("{AGE_KEY}: {error}")))?;
        Ok(Some(Self { unix_ms: unix_ms(node).saturating_sub(age_ms) }))
    }

    /// Checks that the mailbox would still know the id if this attempt had been stored.
    pub(super) fn check_window(self, now: u64, limits: &Limits) -> Result<(), MailboxError> {
        if now.saturating_sub(self.unix_ms) < millis(limits.deduplication) {
            return Ok(());
        }
        Err(MailboxError::Invalid("the retry arrived after the deduplication window".to_owned()))
    }
}
