//! Keeps a burst of calls to one entity in one lookup and one commit.
//!
//! Otherwise its first call would start each request alone, and the others would wait a further round trip. These
//! delays only affect speed.

use std::time::Duration;

use tokio::time::Instant;

/// How often a delayed request checks whether the burst has ended.
pub(in crate::durable) const BURST_CHECK: Duration = Duration::from_millis(1);
/// The longest that a request waits for the rest of a burst.
const BURST_WAIT_MAX: Duration = Duration::from_millis(10);
/// With faster lookups, a timer costs more than the round trip that it saves.
const SLOW_LOOKUP: Duration = Duration::from_millis(8);

/// The last lookup and the last commit of an activation.
#[derive(Default)]
pub(in crate::durable) struct Burst {
    pub(in crate::durable) lookup_time: Duration,
    /// The number of replies that the commit has released. Their callers often call again at once.
    pub(in crate::durable) released: usize,
    /// The number of ids that the lookup has read for calls that have not started.
    pub(in crate::durable) unused_ids: usize,
    /// Until when the next commit waits for those calls.
    commit_deadline: Option<Instant>,
}

impl Burst {
    /// Until when a lookup may wait for further calls.
    pub(in crate::durable) fn begin_lookup(&mut self) -> Option<Instant> {
        self.unused_ids = 0;
        self.deadline().filter(|_| self.released > 1)
    }

    pub(in crate::durable) fn end_lookup(&mut self, time: Duration, unused_ids: usize) {
        self.lookup_time = time;
        self.unused_ids = unused_ids;
        self.commit_deadline = self.deadline();
    }

    pub(in crate::durable) fn delays_commit(&self) -> bool {
        self.unused_ids > 0 && self.commit_deadline.is_some_and(|deadline| Instant::now() < deadline)
    }

    fn deadline(&self) -> Option<Instant> {
        (self.lookup_time >= SLOW_LOOKUP).then(|| Instant::now() + BURST_WAIT_MAX.min(self.lookup_time / 2))
    }
}
