//! Usage counters and capacity limits of a relay.

use std::sync::{Arc, atomic::AtomicU64};

use parking_lot::Mutex;
use qmesh_transport::NodeId;

/// Maximum relayed sessions dialled by one node. Further ones are rejected and counted.
const PER_DIALLER_MAX: usize = 128;

/// The sessions that this node relays for other nodes.
#[derive(Debug, Default)]
pub(crate) struct RelayUsage {
    /// The dialler of each session.
    pub(crate) sessions: Mutex<Vec<NodeId>>,
    /// Bytes forwarded in both directions.
    pub(crate) bytes: AtomicU64,
    /// Sessions rejected for lack of capacity.
    pub(crate) refused: AtomicU64,
}

/// Counts a session until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    usage: Arc<RelayUsage>,
    dialler: NodeId,
}

impl RelayUsage {
    /// Admits a session, if the relay carries fewer than `limit` sessions and the dialler has fewer than
    /// `PER_DIALLER_MAX`.
    pub(super) fn admit(self: &Arc<Self>, dialler: NodeId, limit: usize) -> Option<Permit> {
        let mut sessions = self.sessions.lock();
        if sessions.len() >= limit || sessions.iter().filter(|id| **id == dialler).count() >= PER_DIALLER_MAX
        {
            return None;
        }
        sessions.push(dialler);
        Some(Permit { usage: Arc::clone(self), dialler })
    }
}

// === impl Permit ===

impl Drop for Permit {
    fn drop(&mut self) {
        let mut sessions = self.usage.sessions.lock();
        if let Some(at) = sessions.iter().position(|id| *id == self.dialler) {
            sessions.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_dialler_cannot_use_all_relay_capacity() {
        let usage = Arc::<RelayUsage>::default();
        let admit = |dialler| usage.admit(NodeId::from_bytes([dialler; 16]), 1024);
        let mut permits: Vec<_> = std::iter::from_fn(|| admit(1)).collect();
        assert_eq!(permits.len(), PER_DIALLER_MAX);
        assert!(admit(2).is_some());
        permits.pop();
        assert!(admit(1).is_some());
    }
}
