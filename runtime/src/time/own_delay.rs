//! A timeout that does not blame a peer for time in which this process could not run.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, timeout};

use super::duration::HumanDuration;

/// A stall of this process uses up at most this much of a time limit.
const SLICE: Duration = Duration::from_millis(100);
/// Timers may fire this late on a healthy host. On Windows, they have a resolution of 16 ms.
const TIMER_SLACK: Duration = Duration::from_millis(20);

/// A longer stall of this process may cause a failure, because the peer has timeouts too.
const OWN_DELAY_MAX: Duration = Duration::from_millis(500);
/// Maximum attempts of a delayed process.
const ATTEMPTS_MAX: u32 = 3;

/// The result of [`timeout_while_running`].
#[derive(Debug)]
pub struct Waited<T> {
    /// `None` if the time limit has passed.
    pub output: Option<T>,
    /// How long this process was paused, or waited for a CPU.
    own_delay: Duration,
}

impl<T> Waited<T> {
    /// Adds this process's delay to the reason of a failure, if it may have caused the failure.
    pub fn explain(&self, why: &str) -> String {
        if self.own_delay <= OWN_DELAY_MAX {
            return why.to_owned();
        }
        let delay = HumanDuration(self.own_delay);
        format!("{why}, but this process itself could not run for {delay}: check the load of this host")
    }
}

/// Waits for `work` until this process has been able to run for `limit`.
pub async fn timeout_while_running<T>(limit: Duration, work: impl Future<Output = T>) -> Waited<T> {
    let (mut work, mut remaining, mut own_delay) = (pin!(work), limit, Duration::ZERO);
    loop {
        let (slice, began) = (remaining.min(SLICE), Instant::now());
        let output = timeout(slice, &mut work).await.ok();
        own_delay += began.elapsed().saturating_sub(slice + TIMER_SLACK);
        remaining -= slice;
        if output.is_some() || remaining.is_zero() {
            return Waited { output, own_delay };
        }
    }
}

/// Like [`timeout_while_running`], but starts the work again if a stall of this process may have made it fail or time
/// out. Returns the result of the last attempt.
pub async fn retry_after_stalls<F: Future>(
    limit: Duration,
    start: impl Fn() -> F,
    is_retryable: impl Fn(&F::Output) -> bool,
) -> Waited<F::Output> {
    let mut attempts = 0;
    loop {
        let waited = timeout_while_running(limit, start()).await;
        attempts += 1;
        let has_failed = waited.output.as_ref().is_none_or(&is_retryable);
        if !has_failed || waited.own_delay <= OWN_DELAY_MAX || attempts == ATTEMPTS_MAX {
            return waited;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{advance, sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn without_a_stall_it_is_an_ordinary_timeout() {
        let began = Instant::now();
        let Waited { output, own_delay } = timeout_while_running(LIMIT, pending::<()>()).await;
        assert_eq!((output, own_delay, began.elapsed()), (None, Duration::ZERO, LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_is_reported_and_does_not_use_up_the_limit() {
        let stalling = async {
            advance(60 * LIMIT).await;
            sleep(LIMIT / 2).await;
        };
        let Waited { output, own_delay } = timeout_while_running(LIMIT, stalling).await;
        assert_eq!((output, own_delay.as_secs()), (Some(()), 59));
    }
}
