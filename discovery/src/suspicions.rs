//! Evidence of node failures that comes from sessions, before gossip detects them.
//!
//! A node whose session was lost is *suspected*, and is declared dead after a shorter silence. A node whose
//! process has certainly exited is *buried*: late heartbeats that other nodes still report for it are
//! ignored. Both states expire, in case they were wrong.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

/// The suspected nodes, and the nodes that are known to have exited.
#[derive(Debug, Default)]
pub(crate) struct Suspicions {
    /// Until when each node is suspected.
    suspects: BTreeMap<NodeId, Instant>,
    /// The buried nodes, whose processes have exited.
    exits: BTreeMap<NodeId, Exit>,
}

#[derive(Debug)]
struct Exit {
    /// The generation that exited. A later generation is unaffected.
    generation: u64,
    /// When this entry expires.
    until: Instant,
}

impl Suspicions {
    /// Marks a node as suspected. `ttl` must be long enough for gossip to detect a failure.
    pub(crate) fn suspect(&mut self, node: NodeId, now: Instant, ttl: Duration) {
        self.suspects.retain(|_, until| *until > now);
        self.suspects.insert(node, now + ttl);
    }

    /// Marks one generation of a node as exited. `ttl` must be long enough for gossip to detect the
    /// failure.
    pub(crate) fn bury(&mut self, node: NodeId, generation: u64, now: Instant, ttl: Duration) {
        self.exits.retain(|_, exit| exit.until > now);
        self.exits.insert(node, Exit { generation, until: now + ttl });
    }

    /// Records a message directly from the node, which proves that it has not exited.
    pub(crate) fn heard(&mut self, node: NodeId) {
        self.exits.remove(&node);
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
        self.exits.get(&node).is_some_and(|exit| generation <= exit.generation && now < exit.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bytes([1; 16]);
    const TTL: Duration = Duration::from_secs(10);

    #[test]
    fn a_recorded_exit_ends_with_a_restart_a_direct_message_or_its_ttl() {
        let (now, mut suspicions) = (Instant::now(), Suspicions::default());
        suspicions.bury(NODE, 5, now, TTL);
        assert!(suspicions.is_buried(NODE, 5, now) && suspicions.is_buried(NODE, 4, now));
        assert!(!suspicions.is_buried(NODE, 6, now), "a later generation is unaffected");
        assert!(!suspicions.is_buried(NODE, 5, now + TTL), "the record of an exit expires");
        suspicions.heard(NODE);
        assert!(!suspicions.is_buried(NODE, 5, now));
    }

    #[test]
    fn a_suspicion_expires_or_is_cleared_when_the_node_responds() {
        let (now, mut suspicions) = (Instant::now(), Suspicions::default());
        suspicions.suspect(NODE, now, TTL);
        assert!(suspicions.is_suspected(NODE, now + Duration::from_secs(9)));
        assert!(!suspicions.is_suspected(NODE, now + TTL));
        suspicions.clear(NODE);
        assert!(!suspicions.is_suspected(NODE, now));
    }
}
