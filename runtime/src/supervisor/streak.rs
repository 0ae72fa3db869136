//! Distinguishes a restart loop from isolated failures.

use std::time::Duration;

use tokio::time::Instant;

/// The number of consecutive failures that counts as a restart loop.
const LOOP_FAILURES_MIN: u64 = 3;
/// A failure this long after the previous one starts a new streak.
const STREAK_GAP: Duration = Duration::from_mins(5);
/// A restart loop is over once the actor has not failed for this long, and also for twice the time between
/// its last two failures.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// A series of failures of an actor in quick succession.
#[derive(Clone, Debug, Default)]
pub(super) struct FailureStreak {
    failures: u64,
    last: Option<Instant>,
    /// The time between the last two failures.
    interval: Duration,
}

impl FailureStreak {
    pub(super) fn add(&mut self, now: Instant) {
        self.interval = self.last.replace(now).map_or(STREAK_GAP, |last| now - last);
        self.failures = if self.interval < STREAK_GAP { self.failures + 1 } else { 1 };
    }

    /// The number of consecutive failures, if the actor is in a restart loop.
    pub(super) fn restart_loop_failures(&self, now: Instant, is_in_backoff: bool) -> Option<u64> {
        let is_ongoing = is_in_backoff || now - self.last? < STABLE_AFTER.max(self.interval * 2);
        (is_ongoing && self.failures >= LOOP_FAILURES_MIN).then_some(self.failures)
    }
}
