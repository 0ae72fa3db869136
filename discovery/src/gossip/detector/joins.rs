//! Estimates how long the mesh stays busy after nodes have joined.
//!
//! For each join, every node verifies a record, and some open sessions. Many joins at once can starve the new
//! nodes and their seeds for seconds, while the timers of a node with less work still fire on time.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::timing::Timing;

/// The recent joins, and the delays that follow from their number.
pub(super) struct Joins {
    /// The times of the joins within `Timing::join_window`, oldest first.
    times: VecDeque<Instant>,
    /// Until this time, silence neither starts nor repeats a roll call, which would add to the load.
    pub(super) busy_until: Instant,
    /// Verdicts wait until this time. `Timing::settling_factor` sets how long that is.
    pub(super) settled_at: Instant,
}

impl Joins {
    pub(super) const fn new(now: Instant) -> Self {
        Self { times: VecDeque::new(), busy_until: now, settled_at: now }
    }

    /// Records a join. At most `limit` joins count.
    pub(super) fn record(&mut self, timing: &Timing, limit: usize, now: Instant) {
        self.times.push_back(now);
        let expired = self.times.partition_point(|at| *at + timing.join_window() <= now);
        self.times.drain(..expired.max(self.times.len().saturating_sub(limit)));
        let busy = timing.busy_after(self.times.len());
        self.busy_until = self.busy_until.max(now + busy);
        self.settled_at = self.settled_at.max(now + busy * timing.settling_factor);
    }

    /// Records that a node has left or died. Only growth counts, so a rolling restart delays no verdict.
    pub(super) fn record_departure(&mut self) {
        self.times.pop_back();
    }
}
