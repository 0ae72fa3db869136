//! Generates epochs from a hybrid logical clock, in microseconds since 1970. The low bits distinguish nodes.
//!
//! Earlier qmesh versions stored plain microseconds as epochs. The scale is the same, so epochs stay ordered
//! across an upgrade or a rollback.

use std::collections::BTreeSet;

use qmesh_transport::NodeId;

/// Number of slots. A node's epochs all have the same remainder modulo this number, called its slot. There
/// are more slots than nodes in the largest mesh.
const SLOTS: u64 = 2048;
/// Cap on epochs received from peers, so that a peer cannot exhaust the range. No real clock comes near it.
const LAST_EPOCH: u64 = 1 << 60;

#[derive(Debug)]
pub(super) struct Epochs {
    own: NodeId,
    /// The nodes that have served keys. Unresponsive nodes are retained, because they may be alive across a
    /// partition.
    nodes: BTreeSet<NodeId>,
    /// The remainder of this node's epochs modulo `SLOTS`.
    slot: u64,
    highest_issued: u64,
    /// The highest epoch received from another node.
    observed: u64,
}

impl Epochs {
    pub(super) fn new(own: NodeId) -> Self {
        Self { own, nodes: BTreeSet::from([own]), slot: preferred_slot(own), highest_issued: 0, observed: 0 }
    }

    /// Records nodes that serve keys, and recomputes this node's slot. Two nodes that know the same set of
    /// nodes never pick the same slot.
    pub(super) fn add_nodes(&mut self, nodes: &[NodeId]) {
        if nodes.iter().all(|node| self.nodes.contains(node)) {
            return;
        }
        self.nodes.extend(nodes);
        if self.nodes.len() as u64 > SLOTS {
            self.nodes = nodes.iter().copied().chain([self.own]).collect();
        }
        let mut taken = BTreeSet::new();
        for node in self.nodes.range(..=self.own) {
            let mut slots = (0..SLOTS).map(|step| (preferred_slot(*node) + step) % SLOTS);
            self.slot = slots.find(|slot| taken.insert(*slot)).unwrap_or_default();
        }
    }

    /// Records another node's epoch. This node's later epochs are higher.
    pub(super) fn observe(&mut self, epoch: u64) {
        // Ignore epochs up to this node's latest. Peers echo them, and they must not push the clock ahead.
        if epoch > self.highest_issued {
            self.observed = self.observed.max(epoch.min(LAST_EPOCH));
        }
    }

    pub(super) fn latest(&self) -> u64 {
        self.highest_issued.max(self.observed)
    }

    /// Returns an epoch above `after`. Different keys may get the same epoch, because otherwise a burst of
    /// activations would outrun the clock.
    pub(super) fn next(&mut self, now_ms: u64, after: u64) -> u64 {
        let now = now_ms.saturating_mul(1000).min(LAST_EPOCH);
        let least = now.max(self.highest_issued).max(self.observed.max(after) + 1);
        self.highest_issued = least + self.slot.wrapping_sub(least) % SLOTS;
        self.highest_issued
    }
}

fn preferred_slot(node: NodeId) -> u64 {
    let [.., high, low] = *node.as_bytes();
    u64::from(u16::from_be_bytes([high, low])) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[test]
    fn nodes_that_prefer_the_same_slot_have_different_epochs() {
        let nodes: Vec<_> = (0..300_u32).map(|number| NodeId::of_public_key(&number.to_le_bytes())).collect();
        assert!(nodes.iter().map(|node| preferred_slot(*node)).collect::<BTreeSet<_>>().len() < 300);
        let first = |node: &NodeId| {
            let mut epochs = Epochs::new(*node);
            epochs.add_nodes(&nodes);
            epochs.next(NOW_MS, 0)
        };
        assert_eq!(nodes.iter().map(first).collect::<BTreeSet<_>>().len(), 300);
    }

    #[test]
    fn epochs_exceed_all_observed_epochs_and_do_not_outrun_the_clock() {
        let mut epochs = Epochs::new(NodeId::from_bytes([7; 16]));
        for _ in 0..10_000 {
            let epoch = epochs.next(NOW_MS, 0);
            assert!(epoch - NOW_MS * 1000 < SLOTS);
            epochs.observe(epoch);
        }
        let last = epochs.latest();
        assert!(epochs.next(0, last) > last);
        epochs.observe(2 * last);
        assert!(epochs.next(0, 0) > 2 * last);
    }
}
