//! What sessions have shown of the ends of nodes, before gossip knows.
//!
//! A node with which a session was lost is *suspected*: a shorter silence counts as its death. A node
//! whose process has certainly ended is *buried*: late signs of its life, which other nodes may still
//! report, do not count. Both states end by themselves, in case they were a mistake.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Suspicions {
    /// Until when each node is suspected.
    suspects: BTreeMap<NodeId, Instant>,
    graves: BTreeMap<NodeId, Grave>,
}

#[derive(Debug)]
struct Grave {
    /// The run that has ended. A later one is a new start.
    generation: u64,
    until: Instant,
}

impl Suspicions {
    /// Suspects a node. `lasts` has to be long enough for gossip to find a dead node dead.
    pub(crate) fn suspect(&mut self, node: NodeId, now: Instant, lasts: Duration) {
        self.suspects.retain(|_, until| *until > now);
        self.suspects.insert(node, now + lasts);
    }

    /// Buries a run of a node. `lasts` has to be long enough for gossip to find the node dead.
    pub(crate) fn bury(&mut self, node: NodeId, generation: u64, now: Instant, lasts: Duration) {
        self.graves.retain(|_, grave| grave.until > now);
        self.graves.insert(node, Grave { generation, until: now + lasts });
    }

    /// Notes that a node has spoken itself, so that its burial was a mistake.
    pub(crate) fn heard(&mut self, node: NodeId) {
        self.graves.remove(&node);
    }

    /// Ends all doubts of a node, since a session with the node works.
    pub(crate) fn clear(&mut self, node: NodeId) {
        self.suspects.remove(&node);
        self.heard(node);
    }

    pub(crate) fn is_suspected(&self, node: NodeId, now: Instant) -> bool {
        self.suspects.get(&node).is_some_and(|until| *until > now)
    }

    /// Whether this run of the node has ended.
    pub(crate) fn is_buried(&self, node: NodeId, generation: u64, now: Instant) -> bool {
        self.graves.get(&node).is_some_and(|grave| generation <= grave.generation && now < grave.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bytes([1; 16]);
    const LASTS: Duration = Duration::from_secs(10);

    #[test]
    fn late_signs_of_life_do_not_count_and_a_new_start_does() {
        let (now, mut suspicions) = (Instant::now(), Suspicions::default());
        suspicions.bury(NODE, 5, now, LASTS);
        assert!(suspicions.is_buried(NODE, 5, now) && suspicions.is_buried(NODE, 4, now));
        assert!(!suspicions.is_buried(NODE, 6, now), "it was started again");
        assert!(!suspicions.is_buried(NODE, 5, now + LASTS), "a mistake ends by itself");
        suspicions.heard(NODE);
        assert!(!suspicions.is_buried(NODE, 5, now));
    }

    #[test]
    fn a_suspicion_ends_by_itself_or_when_the_node_speaks() {
        let (now, mut suspicions) = (Instant::now(), Suspicions::default());
        suspicions.suspect(NODE, now, LASTS);
        assert!(suspicions.is_suspected(NODE, now + Duration::from_secs(9)));
        assert!(!suspicions.is_suspected(NODE, now + LASTS));
        suspicions.clear(NODE);
        assert!(!suspicions.is_suspected(NODE, now));
    }
}
