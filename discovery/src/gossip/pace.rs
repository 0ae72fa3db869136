//! Limits the rate at which a node starts gossip exchanges. Each exchange lists all nodes twice, so the rate
//! drops as the mesh grows, and drops further while the mesh is idle. A low rate rarely delays failure
//! detection, because most failures are first noticed through a lost session.

use std::{collections::BTreeSet, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

/// Up to this many nodes, exchanges are not limited.
const SMALL_MESH: f64 = 64.0;

/// Maximum delay between two exchanges, so that heartbeats still spread in the largest mesh.
const SPACING_MAX: Duration = Duration::from_secs(2);

/// While the mesh is idle, the extra delay of a large mesh is multiplied by this factor.
const IDLE_FACTOR: u32 = 6;

/// A mesh is idle this long after its last change.
const IDLE_AFTER: Duration = Duration::from_secs(15);

/// How many exchanges chitchat starts in each interval.
const EXCHANGES_PER_INTERVAL: f64 = 3.0;

/// The rate limiter for exchanges, a token bucket.
pub(super) struct Pace {
    /// The mean time between two exchanges in a small mesh.
    spacing: Duration,
    /// The available tokens. Starting an exchange uses one.
    tokens: f64,
    refilled_at: Instant,
    /// When the mesh starts to count as idle, unless another change occurs first.
    idle_at: Instant,
    /// Peers whose next exchange bypasses the limit, because their session is new or an update is due.
    exempt: BTreeSet<NodeId>,
}

impl Pace {
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        let (spacing, idle_at) = (interval.div_f64(EXCHANGES_PER_INTERVAL), now + IDLE_AFTER);
        Self { spacing, tokens: EXCHANGES_PER_INTERVAL, refilled_at: now, idle_at, exempt: BTreeSet::new() }
    }

    /// Records a change, which ends idleness: a new record, a node that may have failed or has returned, or a
    /// pause of this node.
    pub(super) fn record_change(&mut self, now: Instant) {
        self.idle_at = now + IDLE_AFTER;
    }

    /// Allows one exchange with this peer regardless of the rate limit.
    pub(super) fn exempt_once(&mut self, peer: NodeId) {
        self.exempt.insert(peer);
    }

    /// Whether an exchange with `peer` may start in a mesh of this many nodes.
    pub(super) fn may_start_exchange(&mut self, peer: NodeId, nodes: usize, now: Instant) -> bool {
        if self.exempt.remove(&peer) {
            return true;
        }
        let spacing = self.spacing_for(nodes, if now < self.idle_at { 1 } else { IDLE_FACTOR });
        if spacing == self.spacing {
            return true;
        }
        let new_tokens = now.saturating_duration_since(self.refilled_at).div_duration_f64(spacing);
        (self.tokens, self.refilled_at) = ((self.tokens + new_tokens).min(EXCHANGES_PER_INTERVAL), now);
        let may_start_exchange = self.tokens >= 1.0;
        self.tokens -= f64::from(u8::from(may_start_exchange));
        may_start_exchange
    }

    /// The extra delay of a large mesh: the mean time between exchanges in an idle mesh of `nodes` nodes,
    /// minus the same time in a small mesh.
    pub(super) fn extra_delay(&self, nodes: usize) -> Duration {
        self.spacing_for(nodes, IDLE_FACTOR).saturating_sub(self.spacing)
    }

    /// The mean time between two exchanges in a mesh of `nodes` nodes. It grows with the square of the mesh's
    /// size, up to `SPACING_MAX`, so traffic per node falls as the mesh grows. `factor` multiplies only the
    /// extra time, compared to a small mesh.
    fn spacing_for(&self, nodes: usize, factor: u32) -> Duration {
        let size = (nodes as f64 / SMALL_MESH).max(1.0);
        (self.spacing + self.spacing.mul_f64(size.mul_add(size, -1.0)) * factor)
            .min(SPACING_MAX.max(self.spacing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn exchanges_are_rarer_in_a_large_mesh() {
        let peer = NodeId::from_bytes([9; 16]);
        for (nodes, expected) in [(5, 60), (64, 60), (100, 25), (200, 6), (1_100, 5)] {
            let (mut pace, mut started) = (Pace::new(Duration::from_millis(500), Instant::now()), 0);
            // Imitate chitchat, which starts three exchanges every half second.
            for _ in 0..20 {
                tokio::time::advance(Duration::from_millis(500)).await;
                started += (0..3).filter(|_| pace.may_start_exchange(peer, nodes, Instant::now())).count();
            }
            assert!(started.abs_diff(expected) <= 3, "{nodes} nodes: {started}, not {expected}");
            pace.exempt_once(peer);
            assert!(pace.may_start_exchange(peer, nodes, Instant::now()), "a new peer need not wait");
        }
    }

    #[test]
    fn a_large_mesh_slows_down_when_idle_and_speeds_up_on_a_change() {
        let (peer, interval, start) =
            (NodeId::from_bytes([9; 16]), Duration::from_millis(500), Instant::now());
        let exchanges_in_ten_seconds = |pace: &mut Pace, nodes, from: Instant| {
            (0..60)
                .filter(|attempt| pace.may_start_exchange(peer, nodes, from + interval * (attempt / 3)))
                .count()
        };
        let mut pace = Pace::new(interval, start);
        assert_eq!(
            exchanges_in_ten_seconds(&mut pace, 64, start + IDLE_AFTER),
            60,
            "a small mesh keeps its pace"
        );
        assert_eq!(exchanges_in_ten_seconds(&mut pace, 100, start + IDLE_AFTER * 2), 8);
        pace.record_change(start + IDLE_AFTER * 3);
        assert_eq!(exchanges_in_ten_seconds(&mut pace, 100, start + IDLE_AFTER * 3), 26);
    }
}
