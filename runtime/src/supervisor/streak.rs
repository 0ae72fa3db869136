//! Distinguishes a restart loop from isolated failures.

use std::time::Duration;

use tokio::time::Instant;

/// The number of consecutive failures that counts as a restart loop.
const LOOP_FROM: u64 = 3;
/// A failure this long after the previous one starts a new streak.
const APART: Duration = Duration::from_mins(5);
/// An actor that has not failed for this long, and for twice the time between its last two failures, has
/// left its loop.
const STABLE: Duration = Duration::from_secs(30);

/// The failures of an actor that followed each other closely.
#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    failures: u64,
    last: Option<Instant>,
    /// The time between the last two failures.
    interval: Duration,
}

impl FailureStreak {
    pub(super) fn add(&mut self, now: Instant) {
        self.interval = self.last.replace(now).map_or(APART, |last| now - last);
        self.failures = if self.interval < APART { self.failures + 1 } else { 1 };
    }

    /// The number of failures, if they are a restart loop.
    pub(super) fn as_loop(&self, now: Instant, is_in_backoff: bool) -> Option<u64> {
        let goes_on = is_in_backoff || now - self.last? < STABLE.max(self.interval * 2);
        (goes_on && self.failures >= LOOP_FROM).then_some(self.failures)
    }
}
