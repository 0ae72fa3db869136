//! Limits the rate at which a node starts exchanges. Each exchange lists all nodes twice, so the rate drops
//! as the mesh grows, and drops further while the mesh is idle. Most failures are detected sooner anyway,
//! through a lost session.

use std::{collections::BTreeSet, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

/// Up to this many nodes, exchanges are not limited.
const SMALL_MESH: f64 = 64.0;

/// Maximum delay between two exchanges, so that heartbeats still spread in the largest mesh.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// While the mesh is idle, the extra delay of a large mesh is multiplied by this factor.
const IDLE_FACTOR: u32 = 6;

/// A mesh is idle this long after its last change.
const IDLE_AFTER: Duration = Duration::from_secs(15);

/// How many exchanges chitchat starts in each interval.
const AT_ONCE: f64 = 3.0;

/// The rate limiter for exchanges.
pub(super) struct Pace {
    /// The mean time between two exchanges in a small mesh.
    pause: Duration,
    credit: f64,
    since: Instant,
    rests_from: Instant,
    /// Peers whose next exchange bypasses the limit, because their session is new or an update is due.
    asked: BTreeSet<NodeId>,
}

impl Pace {
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        let (pause, rests_from) = (interval.div_f64(AT_ONCE), now + IDLE_AFTER);
        Self { pause, credit: AT_ONCE, since: now, rests_from, asked: BTreeSet::new() }
    }

    /// Records a change in the mesh: a new record, a node that may have failed or has returned, or a delay.
    pub(super) fn note_change(&mut self, now: Instant) {
        self.rests_from = now + IDLE_AFTER;
    }

    /// Allows one exchange with this peer regardless of the limit.
    pub(super) fn ask(&mut self, peer: NodeId) {
        self.asked.insert(peer);
    }

    /// Whether an exchange with `peer` may begin in a mesh of this many nodes.
    pub(super) fn may_begin(&mut self, peer: NodeId, nodes: usize, now: Instant) -> bool {
        if self.asked.remove(&peer) {
            return true;
        }
        let pause = self.pause_among(nodes, if now < self.rests_from { 1 } else { IDLE_FACTOR });
        if pause == self.pause {
            return true;
        }
        let earned = now.saturating_duration_since(self.since).div_duration_f64(pause);
        (self.credit, self.since) = ((self.credit + earned).min(AT_ONCE), now);
        let may_begin = self.credit >= 1.0;
        self.credit -= f64::from(u8::from(may_begin));
        may_begin
    }

    /// How much the mean time between exchanges in an idle mesh exceeds the time in a small mesh.
    pub(super) fn slowdown(&self, nodes: usize) -> Duration {
        self.pause_among(nodes, IDLE_FACTOR).saturating_sub(self.pause)
    }

    /// The mean time between two exchanges in a mesh of this many nodes. Traffic per node falls as the mesh
    /// grows, until the maximum delay is reached.
    fn pause_among(&self, nodes: usize, factor: u32) -> Duration {
        let size = (nodes as f64 / SMALL_MESH).max(1.0);
        (self.pause + self.pause.mul_f64(size.mul_add(size, -1.0)) * factor).min(PAUSE_MAX.max(self.pause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn exchanges_are_rarer_in_a_large_mesh() {
        let peer = NodeId::from_bytes([9; 16]);
        for (nodes, expected) in [(5, 60), (64, 60), (100, 25), (200, 6), (1_100, 5)] {
            let (mut pace, mut began) = (Pace::new(Duration::from_millis(500), Instant::now()), 0);
            // chitchat's rounds: three exchanges, each half a second.
            for _ in 0..20 {
                tokio::time::advance(Duration::from_millis(500)).await;
                began += (0..3).filter(|_| pace.may_begin(peer, nodes, Instant::now())).count();
            }
            assert!(began.abs_diff(expected) <= 3, "{nodes} nodes: {began}, not {expected}");
            pace.ask(peer);
            assert!(pace.may_begin(peer, nodes, Instant::now()), "a new peer need not wait");
        }
    }

    #[test]
    fn a_large_mesh_slows_down_when_idle_and_speeds_up_on_a_change() {
        let (peer, interval, start) =
            (NodeId::from_bytes([9; 16]), Duration::from_millis(500), Instant::now());
        let in_ten_seconds = |pace: &mut Pace, nodes, from: Instant| {
            (0..60).filter(|turn| pace.may_begin(peer, nodes, from + interval * (turn / 3))).count()
        };
        let mut pace = Pace::new(interval, start);
        assert_eq!(in_ten_seconds(&mut pace, 64, start + IDLE_AFTER), 60, "a small mesh keeps its pace");
        assert_eq!(in_ten_seconds(&mut pace, 100, start + IDLE_AFTER * 2), 8);
        pace.note_change(start + IDLE_AFTER * 3);
        assert_eq!(in_ten_seconds(&mut pace, 100, start + IDLE_AFTER * 3), 26);
    }
}
