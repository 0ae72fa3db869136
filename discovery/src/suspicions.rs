//! Evidence of node failures that comes from sessions, before gossip detects them.
//!
//! A node whose session was lost is *suspected*, and is declared dead after a shorter silence. A node whose
//! process has certainly exited is *buried*: late heartbeats that other nodes still report for it are
//! ignored. Both states expire, in case they were wrong.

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
    /// The generation that exited. A later generation is unaffected.
    generation: u64,
    until: Instant,
}

impl Suspicions {
    /// Marks a node as suspected. `lasts` must be long enough for gossip to detect a failure.
    pub(crate) fn suspect(&mut self, node: NodeId, now: Instant, lasts: Duration) {
        self.suspects.retain(|_, until| *until > now);
        self.suspects.insert(node, now + lasts);
    }

    /// Marks one generation of a node as exited. `lasts` must be long enough for gossip to detect the
    /// failure.
    pub(crate) fn bury(&mut self, node: NodeId, generation: u64, now: Instant, lasts: Duration) {
        self.graves.retain(|_, grave| grave.until > now);
        self.graves.insert(node, Grave { generation, until: now + lasts });
    }

    /// Records a message directly from the node, which proves that it has not exited.
    pub(crate) fn heard(&mut self, node: NodeId) {
        self.graves.remove(&node);
    }

    /// Clears both states, because the node has a working session.
    pub(crate) fn clear(&mut self, node: NodeId) {
        self.suspects.remove(&node);
        self.heard(node);
    }

    pub(crate) fn is_suspected(&self, node: NodeId, now: Instant) -> bool {
        self.suspects.get(&node).is_some_and(|until| *until > now)
    }

    /// Whether this generation of the node has exited.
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
    fn late_heartbeats_do_not_clear_a_suspicion_but_a_restart_does() {
        let (now, mut suspicions) = (Instant::now(), Suspicions::default());
        suspicions.bury(NODE, 5, now, LASTS);
        assert!(suspicions.is_buried(NODE, 5, now) && suspicions.is_buried(NODE, 4, now));
        assert!(!suspicions.is_buried(NODE, 6, now), "it was started again");
        assert!(!suspicions.is_buried(NODE, 5, now + LASTS), "a mistake ends by itself");
        suspicions.heard(NODE);
        assert!(!suspicions.is_buried(NODE, 5, now));
    }

    #[test]
    fn a_suspicion_expires_or_is_cleared_when_the_node_responds() {
        let (now, mut suspicions) = (Instant::now(), Suspicions::default());
        suspicions.suspect(NODE, now, LASTS);
        assert!(suspicions.is_suspected(NODE, now + Duration::from_secs(9)));
        assert!(!suspicions.is_suspected(NODE, now + LASTS));
        suspicions.clear(NODE);
        assert!(!suspicions.is_suspected(NODE, now));
    }
}
