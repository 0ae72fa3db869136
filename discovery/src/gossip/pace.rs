//! The rate of a node's periodic exchanges, which are only a safety net. Each exchange lists all nodes twice, so
//! the rate falls as the mesh grows, and the cost per node stays bounded.

use std::time::Duration;

/// The number of intervals between two periodic exchanges, in addition to half an interval per node.
const SPACING_INTERVALS: f64 = 16.0;

/// The time between two exchanges in a mesh of this many nodes.
pub(super) fn spacing(interval: Duration, nodes: usize) -> Duration {
    interval.mul_f64(SPACING_INTERVALS + nodes as f64 / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_sends_fewer_than_two_digest_entries_per_interval_at_every_size() {
        let interval = Duration::from_millis(500);
        for nodes in 2..=1_100 {
            assert!(
                nodes as f64 / spacing(interval, nodes).div_duration_f64(interval) < 2.0,
                "{nodes} nodes"
            );
        }
    }
}
