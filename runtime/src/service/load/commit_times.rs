//! How long a new operation would wait for a store, judging by its last group commits.

use std::time::Duration;

/// Maximum operations in one commit.
pub(crate) const COMMIT_OPERATIONS_MAX: usize = 1024;
/// Fewer pending operations than this are no overload, however slow the store is.
const OPERATIONS_MIN: usize = 16;
/// The wait is at most this many recent commits, plus one for each full commit in the queue. A store whose
/// time is mostly latency takes a large commit as fast as a small one.
const COMMITS_MAX: usize = 3;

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
        time_of(pending).min(longest.mul_f64((COMMITS_MAX + pending / COMMIT_OPERATIONS_MAX) as f64))
    }
}
