//! How long a new operation would wait for a store, judging by its last group commits.

use std::time::Duration;

/// Maximum operations in one commit.
pub(crate) const COMMIT_OPERATIONS_MAX: usize = 1024;
/// Fewer pending operations than this are no overload, however slow the store is.
const OPERATIONS_MIN: usize = 16;
/// The wait is at most this many recent commits, plus one for each full commit in the queue. A store whose
/// time is mostly latency takes a large commit as fast as a small one.
const COMMITS_MAX: usize = 3;
/// The same bound for a store whose time has grown with the size of its commits. Under overload, its queue outgrows
/// its recent commits many times. A bound remains, because extreme jitter can look like such growth.
const PROPORTIONAL_COMMITS_MAX: usize = 9;
/// Only commits that differ in size by this factor show such growth. Smaller differences in time are ordinary jitter.
const SIZE_RATIO_MIN: usize = 3;
/// The number of recent commits that are compared.
const HISTORY: usize = 8;

#[derive(Debug, Default)]
pub(in crate::service) struct CommitTimes {
    /// The oldest first.
    finished: [Commit; HISTORY],
    /// Whether one of the last two commits took time in proportion to a much smaller one.
    is_proportional: bool,
    /// The operations of the running commit.
    committing: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Commit {
    operations: usize,
    per_operation: Duration,
}

impl Commit {
    /// Whether this commit was several times as large as the other, and took about as long per operation. A much
    /// longer time is a stall.
    fn is_scaled_from(self, small: Self) -> bool {
        self.operations >= SIZE_RATIO_MIN * small.operations
            && (0.9..=1.5).contains(&self.per_operation.div_duration_f64(small.per_operation))
    }
}

impl CommitTimes {
    pub(in crate::service) const fn begin(&mut self, operations: usize) {
        self.committing = operations;
    }

    pub(in crate::service) fn end(&mut self, time: Duration) {
        let operations = std::mem::take(&mut self.committing).max(1);
        self.finished.copy_within(1.., 0);
        self.finished[HISTORY - 1] = Commit { operations, per_operation: time.div_f64(operations as f64) };
        let [.., older, newer] = self.finished;
        self.is_proportional =
            self.finished.iter().any(|&small| older.is_scaled_from(small) || newer.is_scaled_from(small));
    }

    /// The wait behind `queued` operations and the running commit, which began `elapsed` ago.
    pub(in crate::service) fn expected_wait(&self, queued: usize, elapsed: Duration) -> Duration {
        let pending = queued + self.committing;
        if pending < OPERATIONS_MIN {
            return Duration::ZERO;
        }
        let [.., older, newer] = self.finished;
        // The faster commit counts, so that one stall has no effect.
        let time_of =
            |operations: usize| older.per_operation.min(newer.per_operation).mul_f64(operations as f64);
        let longest =
            time_of(older.operations.max(newer.operations)).max(elapsed.min(time_of(self.committing)));
        let commits = if self.is_proportional { PROPORTIONAL_COMMITS_MAX } else { COMMITS_MAX };
        time_of(pending).min(longest.mul_f64((commits + pending / COMMIT_OPERATIONS_MAX) as f64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds that 60 operations wait after commits with these operations and milliseconds.
    fn wait_after(commits: &[(usize, u64)]) -> u128 {
        let mut times = CommitTimes::default();
        for &(operations, millis) in commits {
            times.begin(operations);
            times.end(Duration::from_millis(millis));
        }
        times.expected_wait(60, Duration::ZERO).as_millis()
    }

    #[test]
    fn a_store_that_is_limited_by_throughput_needs_time_for_each_operation() {
        assert_eq!(wait_after(&[(2, 250), (8, 1000)]), 7500);
        assert_eq!(wait_after(&[(2, 250), (4, 500), (6, 750), (8, 1000)]), 7500);
    }

    #[test]
    fn a_store_that_is_limited_by_latency_needs_a_few_commits() {
        assert_eq!(wait_after(&[(2, 1000), (8, 1000)]), 3000);
        assert_eq!(wait_after(&[(8, 1000), (8, 1000)]), 3000);
    }

    #[test]
    fn jitter_is_not_mistaken_for_a_limit_on_throughput() {
        assert_eq!(wait_after(&[(2, 250), (3, 375)]), 1125);
        assert_eq!(wait_after(&[(4, 500), (8, 1000)]), 3000);
    }

    #[test]
    fn one_stall_has_no_effect() {
        assert_eq!(wait_after(&[(1, 125), (2, 60_000)]), 750);
        assert_eq!(wait_after(&[(1, 125), (4, 60_000)]), 1500);
    }
}
