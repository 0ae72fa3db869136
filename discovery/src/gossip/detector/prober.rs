//! Schedules the probes of the one node that this node watches.

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::timing::Timing;

/// The watched node, and the times of its probes.
pub(super) struct Prober {
    target: Option<NodeId>,
    /// When the target was chosen or last heard from.
    silent_since: Instant,
    probed_at: Instant,
    period_ends_at: Instant,
    periods: usize,
}

impl Prober {
    pub(super) const fn new(now: Instant) -> Self {
        Self { target: None, silent_since: now, probed_at: now, period_ends_at: now, periods: 0 }
    }

    pub(super) const fn target(&self) -> Option<NodeId> {
        self.target
    }

    pub(super) const fn silent_since(&self) -> Instant {
        self.silent_since
    }

    pub(super) fn watch(&mut self, target: Option<NodeId>, now: Instant) {
        if std::mem::replace(&mut self.target, target) != target {
            self.silent_since = now;
        }
    }

    pub(super) fn heard(&mut self, peer: NodeId, at: Instant) {
        if self.target == Some(peer) {
            self.restart_timeout(at);
        }
    }

    pub(super) fn restart_timeout(&mut self, at: Instant) {
        self.silent_since = self.silent_since.max(at);
    }

    /// The target, if a probe is due. Call this before [`take_period`](Self::take_period).
    pub(super) fn take_probe(&mut self, timing: &Timing, now: Instant) -> Option<NodeId> {
        let target = self.target.filter(|_| self.wakes_at(timing) <= now)?;
        self.probed_at = now;
        Some(target)
    }

    /// The number of the period that has just ended, if any.
    pub(super) fn take_period(&mut self, timing: &Timing, now: Instant) -> Option<usize> {
        (self.period_ends_at <= now).then(|| {
            self.period_ends_at = now + timing.probe_period;
            self.periods = self.periods.wrapping_add(1);
            self.periods
        })
    }

    /// The end of the period. A missing response causes earlier probes, so that a single lost message starts
    /// no roll call.
    pub(super) fn wakes_at(&self, timing: &Timing) -> Instant {
        let retry_at =
            (self.silent_since + timing.probe_period).max(self.probed_at) + timing.probe_period / 4;
        if self.target.is_some() { retry_at.min(self.period_ends_at) } else { self.period_ends_at }
    }
}
