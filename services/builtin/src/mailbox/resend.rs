//! Retries of a send that may have been stored. A suspended sender can retry after the deduplication window, so
//! a retry states its age, and the instance compares that with its window.

use std::{future::poll_fn, pin::pin, task::Poll};

use qmesh::{CallError, Context, NodeRef};

use crate::mailbox::{Limits, MailboxError, Receipt, instance::unix_ms, limits::millis};

/// The metadata entry with the milliseconds since the first attempt, by the sender's wall clock.
const AGE_KEY: &str = "qmesh-resend-age-ms";

/// The time of a retried send's first attempt, by the instance's clock.
#[derive(Clone, Copy)]
pub(super) struct FirstAttempt {
    unix_ms: u64,
}

/// Retries a send. `attempt` gets the age that it has to state.
pub(super) async fn retry<F>(
    node: &NodeRef,
    first_sent_ms: u64,
    attempt: impl Fn(Option<u64>) -> F,
) -> Result<Receipt, CallError<MailboxError>>
where
    F: Future<Output = Result<Receipt, CallError<MailboxError>>>,
{
    let age_ms = || unix_ms(node).saturating_sub(first_sent_ms);
    loop {
        let mut clock = node.watch_clock();
        let mut call = pin!(attempt(Some(age_ms())));
        // If the sender is suspended while the call waits for a connection, its age is outdated.
        let unless_suspended = poll_fn(|cx| {
            if clock.read().stepped_ms > 0 { Poll::Ready(None) } else { call.as_mut().poll(cx).map(Some) }
        });
        if let Some(result) = unless_suspended.await {
            return result;
        }
    }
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
        Err(MailboxError::Invalid("the retry is too late to be deduplicated".to_owned()))
    }
}
