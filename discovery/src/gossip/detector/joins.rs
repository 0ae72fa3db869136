//! Estimates how long the mesh stays busy after nodes have joined.
//!
//! For each join, every node verifies a record, and some open sessions. Many joins at once can starve the new
//! nodes and their seeds for seconds, while the timers of a node with less work still fire on time.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::timing::Timing;

/// Each join renews the delays of all recent joins, but only until they add up to this multiple of what the joins
/// would cause at once. Otherwise steady churn would postpone every verdict.
const RENEWAL_FACTOR_MAX: u32 = 4;

/// The recent joins, and the delays that follow from their number.
pub(super) struct Joins {
    /// The times of the joins within `Timing::join_window`, oldest first.
    times: VecDeque<Instant>,
    /// Until this time, silence neither starts nor repeats a roll call, which would add to the load.
    pub(super) busy_until: Instant,
    /// Verdicts wait until this time. `Timing::settling_factor` sets how long that is.
    pub(super) settled_at: Instant,
    /// The limit for both times. Each join advances it by the same step, as in a leaky bucket.
    renewable_until: Instant,
    started_at: Instant,
    pub(super) own_generation: u64,
}

impl Joins {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            times: VecDeque::new(),
            busy_until: now,
            settled_at: now,
            renewable_until: now,
            started_at: now,
            own_generation: 0,
        }
    }

    /// Records a join. At most `limit` joins count.
    pub(super) fn record(&mut self, generation: u64, timing: &Timing, limit: usize, now: Instant) {
        if self.is_established(generation, timing, now) {
            return;
        }
        self.times.push_back(now);
        let expired = self.times.partition_point(|at| *at + timing.join_window() <= now);
        self.times.drain(..expired.max(self.times.len().saturating_sub(limit)));
        let busy = timing.busy_after(self.times.len());
        let step = timing.busy_after(1) * timing.settling_factor * RENEWAL_FACTOR_MAX;
        let steps_max = step.mul_f64(self.times.len() as f64);
        self.renewable_until = (self.renewable_until.max(now) + step).min(now + steps_max);
        let after = |delay| self.renewable_until.min(now + delay);
        self.busy_until = self.busy_until.max(after(busy));
        self.settled_at = self.settled_at.max(after(busy * timing.settling_factor));
    }

    /// Whether this node is new, and meets a member that had joined long before. A generation is usually the
    /// node's start in Unix milliseconds. A node whose clock is ahead by more than the window therefore counts no
    /// joins at first.
    fn is_established(&self, generation: u64, timing: &Timing, now: Instant) -> bool {
        let older_by = Duration::from_millis(self.own_generation.saturating_sub(generation));
        now < self.started_at + timing.join_window() && older_by > timing.join_window()
    }

    /// Records that a node has left or died. Only growth counts, so a rolling restart delays no verdict.
    pub(super) fn record_departure(&mut self) {
        self.times.pop_back();
    }
}
