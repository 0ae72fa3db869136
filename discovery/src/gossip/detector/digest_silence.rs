//! Tracks a node's heartbeats in digests. They detect failures only in a mixed mesh.

use std::time::Duration;

use tokio::time::Instant;

use crate::Config;

/// The extra silence allowed for a suspected node of a mixed mesh, as a multiple of `Pace::extra_delay`.
/// Almost every live node is heard from within this time.
const SUSPECT_SILENCE_DELAYS: u32 = 5;

/// The extra silence allowed for any other node of a mixed mesh, in the same unit. It is large because
/// heartbeats travel several hops.
pub(super) const TRUSTED_SILENCE_DELAYS: u32 = 30;

/// The gossip interval initially counts as this many gaps in the mean, as in chitchat.
const PRIOR_GAPS: usize = 5;

/// The time since a node's last sign of life, and the mean gap between its heartbeats.
pub(super) struct DigestSilence {
    since: Instant,
    heartbeat_at: Option<Instant>,
    mean_gap: Duration,
    gaps: usize,
}

impl DigestSilence {
    pub(super) const fn new(interval: Duration, now: Instant) -> Self {
        Self { since: now, heartbeat_at: None, mean_gap: interval, gaps: PRIOR_GAPS }
    }

    pub(super) const fn since(&self) -> Instant {
        self.since
    }

    pub(super) const fn restart(&mut self, now: Instant) {
        self.since = now;
    }

    /// Records a heartbeat. Returns the time since the previous one.
    pub(super) fn record_heartbeat(&mut self, config: &Config, now: Instant) -> Option<Duration> {
        let gap = now.saturating_duration_since(self.heartbeat_at.replace(now)?);
        if gap <= config.gap_max {
            self.gaps = config.window.min(self.gaps + 1);
            let weight = 1.0 / self.gaps as f64;
            self.mean_gap = self.mean_gap.mul_f64(1.0 - weight) + gap.mul_f64(weight);
        }
        Some(gap)
    }

    /// The silence after which the node's heartbeat is overdue.
    pub(super) fn limit(&self, config: &Config, extra_delay: Duration, is_suspected: bool) -> Duration {
        if is_suspected {
            return config.silence_min + extra_delay * SUSPECT_SILENCE_DELAYS;
        }
        let least = config.silence_min + extra_delay * TRUSTED_SILENCE_DELAYS;
        least.max(self.mean_gap.mul_f64(config.phi_threshold))
    }
}
