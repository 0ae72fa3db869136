//! Nodes with which a session was lost. They may be dead, so a shorter silence counts as death.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct Suspects {
    /// How long a suspicion lasts. By then, a dead node has been found dead.
    lasts: Duration,
    /// Until when each node is suspected.
    nodes: BTreeMap<NodeId, Instant>,
}

impl Suspects {
    pub(crate) const fn new(lasts: Duration) -> Self {
        Self { lasts, nodes: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, node: NodeId, now: Instant) {
        self.nodes.retain(|_, until| *until > now);
        self.nodes.insert(node, now + self.lasts);
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    pub(crate) fn holds(&self, node: NodeId, now: Instant) -> bool {
        self.nodes.get(&node).is_some_and(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_suspicion_ends_by_itself_or_when_the_node_speaks() {
        let (node, mut suspects) = (NodeId::from_bytes([1; 16]), Suspects::new(Duration::from_secs(5)));
        let now = Instant::now();
        suspects.add(node, now);
        assert!(suspects.holds(node, now + Duration::from_secs(4)));
        assert!(!suspects.holds(node, now + Duration::from_secs(5)));
        suspects.remove(node);
        assert!(!suspects.holds(node, now));
    }
}
