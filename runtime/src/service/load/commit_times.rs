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
/// its recent commits many times. A bound remains, because jitter can look like such growth.
const PROPORTIONAL_COMMITS_MAX: usize = 9;

#[derive(Debug, Default)]
pub(in crate::service) struct CommitTimes {
    finished: [Commit; 2],
    /// The operations of the running commit.
    committing: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Commit {
    operations: usize,
    per_operation: Duration,
}

impl CommitTimes {
    pub(in crate::service) const fn begin(&mut self, operations: usize) {
        self.committing = operations;
    }

    pub(in crate::service) fn end(&mut self, time: Duration) {
        let operations = std::mem::take(&mut self.committing).max(1);
        self.finished =
            [self.finished[1], Commit { operations, per_operation: time.div_f64(operations as f64) }];
    }

    /// The wait behind `queued` operations and the running commit, which began `elapsed` ago.
    pub(in crate::service) fn expected_wait(&self, queued: usize, elapsed: Duration) -> Duration {
        let pending = queued + self.committing;
        if pending < OPERATIONS_MIN {
            return Duration::ZERO;
        }
        let [older, newer] = self.finished;
        // The faster commit counts, so that one stall has no effect.
        let time_of =
            |operations: usize| older.per_operation.min(newer.per_operation).mul_f64(operations as f64);
        let longest =
            time_of(older.operations.max(newer.operations)).max(elapsed.min(time_of(self.committing)));
        let commits = if self.is_proportional() { PROPORTIONAL_COMMITS_MAX } else { COMMITS_MAX };
        time_of(pending).min(longest.mul_f64((commits + pending / COMMIT_OPERATIONS_MAX) as f64))
    }

    /// Whether one of the last commits was at least half as large again as the other, and hardly faster per
    /// operation.
    fn is_proportional(&self) -> bool {
        let mut commits = self.finished;
        commits.sort_by_key(|commit| commit.operations);
        let [small, large] = commits;
        2 * large.operations >= 3 * small.operations
            && large.per_operation >= small.per_operation.mul_f64(0.9)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds that 60 operations wait after commits with these operations and milliseconds.
    fn wait_after(commits: [(usize, u64); 2]) -> u128 {
        let mut times = CommitTimes::default();
        for (operations, millis) in commits {
            times.begin(operations);
            times.end(Duration::from_millis(millis));
        }
        times.expected_wait(60, Duration::ZERO).as_millis()
    }

    #[test]
    fn a_store_that_is_limited_by_throughput_needs_time_for_each_operation() {
        assert_eq!(wait_after([(4, 500), (8, 1000)]), 7500);
    }

    #[test]
    fn a_store_that_is_limited_by_latency_needs_a_few_commits() {
        assert_eq!(wait_after([(4, 1000), (8, 1000)]), 3000);
        assert_eq!(wait_after([(8, 1000), (8, 1000)]), 3000);
    }

    #[test]
    fn a_stall_in_the_larger_commit_has_a_bounded_effect() {
        assert_eq!(wait_after([(1, 125), (2, 60_000)]), 2250);
    }
}
