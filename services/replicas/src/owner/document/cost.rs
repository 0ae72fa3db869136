//! The time that a document's updates take. Their size does not predict it: concurrent insertions at one position
//! take quadratic time.

use std::time::Duration;

use tokio::time::Instant;

/// A log is compacted when it takes this long to replay, plus [`REPLAY_PER_SNAPSHOT`] times its snapshot's time.
const REPLAY_MAX: Duration = Duration::from_millis(500);
/// Bounds the share of time that such compactions take.
const REPLAY_PER_SNAPSHOT: u32 = 4;
/// The time per update that does not count, so that the log of ordinary typing is compacted by its weight alone.
const UPDATE_ALLOWANCE: Duration = Duration::from_millis(2);
/// Maximum allowance of a whole log.
const LOG_ALLOWANCE_MAX: Duration = Duration::from_secs(3);
/// Updates of more bytes are applied on a blocking thread.
pub(super) const INLINE_BYTES_MAX: usize = 1 << 10;
/// After an update that took longer, the next one is applied on a blocking thread.
const INLINE_TIME_MAX: Duration = Duration::from_millis(5);
/// The time that each step of an update adds to its budget. A step without a conflict takes about 1 µs.
const STEP_ALLOWANCE: Duration = Duration::from_micros(100);
/// One step spends at most a quarter of a budget, since the process may have been paused in it.
const STEPS_PER_BUDGET_MIN: u32 = 4;

/// A leaky bucket for the time of an update's steps, which keeps their total linear in their number.
pub(super) struct Budget {
    limit: Duration,
    level: Duration,
    /// The highest level so far.
    pub(super) peak: Duration,
    /// Stops an update at a reproducible step.
    #[cfg(test)]
    steps_left: u32,
}

impl Budget {
    pub(super) const fn new(limit: Duration) -> Self {
        Self {
            limit,
            level: Duration::ZERO,
            peak: Duration::ZERO,
            #[cfg(test)]
            steps_left: u32::MAX,
        }
    }

    pub(super) const fn unlimited() -> Self {
        Self::new(Duration::MAX)
    }

    #[cfg(test)]
    pub(super) const fn of_steps(steps_left: u32) -> Self {
        Self { steps_left, ..Self::unlimited() }
    }

    pub(super) fn charge(&mut self, step: Duration) {
        #[cfg(test)]
        match self.steps_left.checked_sub(1) {
            Some(left) => self.steps_left = left,
            None => self.limit = Duration::ZERO,
        }
        let excess = step.saturating_sub(STEP_ALLOWANCE).min(self.limit / STEPS_PER_BUDGET_MIN);
        self.level = (self.level + excess).saturating_sub(STEP_ALLOWANCE.saturating_sub(step));
        self.peak = self.peak.max(self.level);
    }

    pub(super) fn is_spent(&self) -> bool {
        self.level >= self.limit
    }
}

#[derive(Default)]
pub(super) struct Cost {
    /// The time to load the snapshot, or to make it.
    pub(super) snapshot: Duration,
    /// The time of all updates since then, less their allowance.
    pub(super) log: Duration,
    /// The allowance that those updates have used.
    pub(super) allowed: Duration,
    pub(super) last_update: Duration,
}

impl Cost {
    pub(super) fn log_last_update(&mut self) {
        let total = self.log + self.last_update;
        let allowance = total.min(UPDATE_ALLOWANCE).min(LOG_ALLOWANCE_MAX.saturating_sub(self.allowed));
        (self.log, self.allowed) = (total.saturating_sub(allowance), self.allowed + allowance);
    }

    pub(super) fn is_log_slow(&self) -> bool {
        self.log > REPLAY_MAX + self.snapshot * REPLAY_PER_SNAPSHOT
    }

    pub(super) fn was_update_slow(&self) -> bool {
        self.last_update > INLINE_TIME_MAX
    }
}

/// Uses tokio's clock, so that simulations stay deterministic.
pub(super) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    (work(), started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_of_cheap_updates_becomes_slow() {
        let mut cost = Cost { last_update: Duration::from_millis(1), ..Cost::default() };
        let slow_after = (1..100_000).find(|_| {
            cost.log_last_update();
            cost.is_log_slow()
        });
        assert_eq!(slow_after, Some(3501));
    }

    #[test]
    fn a_budget_survives_pauses_and_does_not_grow_by_cheap_steps() {
        let mut budget = Budget::new(Duration::from_secs(1));
        for _ in 0..10 {
            budget.charge(Duration::from_mins(1));
            assert!(!budget.is_spent());
            (0..10_000).for_each(|_| budget.charge(Duration::ZERO));
        }
        (0..100).for_each(|_| budget.charge(Duration::from_millis(11)));
        assert!(budget.is_spent());
    }
}
