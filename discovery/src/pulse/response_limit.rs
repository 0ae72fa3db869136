//! Rate-limits responses per peer, because small requests cause large responses.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

/// The kinds of responses that a peer can trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ResponseKind {
    Pulse,
    Detail,
    Records,
}

/// Allows each peer at most one response of each kind within `gap`.
pub(super) struct ResponseLimit {
    gap: Duration,
    last_sent: BTreeMap<(NodeId, ResponseKind), Instant>,
}

impl ResponseLimit {
    pub(super) const fn new(gap: Duration) -> Self {
        Self { gap, last_sent: BTreeMap::new() }
    }

    /// Whether the response may be sent now. If not, the peer repeats its request later.
    pub(super) fn allows(&mut self, peer: NodeId, kind: ResponseKind, now: Instant) -> bool {
        let last = self.last_sent.get(&(peer, kind));
        let is_due = last.is_none_or(|last| now.saturating_duration_since(*last) >= self.gap);
        if is_due {
            self.last_sent.insert((peer, kind), now);
        }
        is_due
    }

    /// Drops entries that no longer limit anything.
    pub(super) fn clean(&mut self, now: Instant) {
        self.last_sent.retain(|_, last| now.saturating_duration_since(*last) < self.gap);
    }
}
