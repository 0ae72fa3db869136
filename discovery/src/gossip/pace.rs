//! The rate of a node's periodic exchanges. Each exchange lists all nodes twice, so the rate falls as the
//! mesh grows, and the cost per node stays bounded.
//!
//! Periodic exchanges are only a safety net, except in a mixed mesh (see `detector`). Older nodes there
//! detect failures from the heartbeats in digests, so all nodes must gossip at the rate that those versions
//! expect.

use std::time::Duration;

use tokio::time::Instant;

/// The number of intervals between two periodic exchanges, in addition to half an interval per node.
const SPACING_INTERVALS: f64 = 16.0;

/// Up to this many nodes, a mixed mesh gossips at the full rate.
const SMALL_MESH: f64 = 64.0;

/// Maximum delay between two exchanges in a mixed mesh, so that heartbeats still spread.
const SPACING_MAX: Duration = Duration::from_secs(2);

/// While a mixed mesh is idle, its extra delay is multiplied by this factor.
const IDLE_FACTOR: u32 = 6;

/// A mixed mesh is idle this long after its last change.
const IDLE_AFTER: Duration = Duration::from_secs(15);

/// How many exchanges a node of a small mixed mesh starts in each interval.
const EXCHANGES_PER_INTERVAL: u32 = 3;

/// Computes the time between two periodic exchanges.
pub(super) struct Pace {
    interval: Duration,
    /// When the mesh starts to count as idle, unless another change occurs first.
    idle_at: Instant,
}

impl Pace {
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, idle_at: now + IDLE_AFTER }
    }

    /// Records a change, which ends idleness: a new record, or a node that may have failed or has returned.
    pub(super) fn record_change(&mut self, now: Instant) {
        self.idle_at = now + IDLE_AFTER;
    }

    /// The time between two exchanges in a mesh of this many nodes.
    pub(super) fn spacing(&self, nodes: usize) -> Duration {
        self.interval.mul_f64(SPACING_INTERVALS + nodes as f64 / 2.0)
    }

    /// The time between two exchanges in a mixed mesh of this many nodes.
    pub(super) fn mixed_spacing(&self, nodes: usize, now: Instant) -> Duration {
        self.slowed(nodes, if now < self.idle_at { 1 } else { IDLE_FACTOR })
    }

    /// The time that an idle mixed mesh of this many nodes adds between two exchanges, compared to a small
    /// one.
    pub(super) fn extra_delay(&self, nodes: usize) -> Duration {
        self.slowed(nodes, IDLE_FACTOR).saturating_sub(self.interval / EXCHANGES_PER_INTERVAL)
    }

    /// Grows with the square of the size, up to `SPACING_MAX`. `factor` multiplies only the extra time.
    fn slowed(&self, nodes: usize, factor: u32) -> Duration {
        let (size, least) = ((nodes as f64 / SMALL_MESH).max(1.0), self.interval / EXCHANGES_PER_INTERVAL);
        (least + least.mul_f64(size.mul_add(size, -1.0)) * factor).min(SPACING_MAX.max(least))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(500);

    #[test]
    fn a_node_sends_fewer_than_two_digest_entries_per_interval_at_every_size() {
        let pace = Pace::new(INTERVAL, Instant::now());
        for nodes in 2..=1_100 {
            assert!(nodes as f64 / pace.spacing(nodes).div_duration_f64(INTERVAL) < 2.0, "{nodes} nodes");
        }
    }

    #[test]
    fn a_mixed_mesh_keeps_the_rates_of_older_versions() {
        let start = Instant::now();
        let mut pace = Pace::new(INTERVAL, start);
        let spacings =
            |pace: &Pace, now| [5, 64, 100, 200, 1_100].map(|n| pace.mixed_spacing(n, now).as_millis());
        assert_eq!(spacings(&pace, start), [166, 166, 406, 1_627, 2_000]);
        assert_eq!(spacings(&pace, start + IDLE_AFTER), [166, 166, 1_608, 2_000, 2_000]);
        pace.record_change(start + IDLE_AFTER);
        assert_eq!(spacings(&pace, start + IDLE_AFTER), spacings(&pace, start));
    }
}
