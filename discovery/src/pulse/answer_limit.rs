//! Rate-limits responses per peer, because small requests cause large responses.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

/// The kinds of responses that a peer can trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AnswerKind {
    Pulse,
    Detail,
    Records,
}

/// Allows one response of each kind per peer and `gap`.
pub(super) struct AnswerLimit {
    gap: Duration,
    answered: BTreeMap<(NodeId, AnswerKind), Instant>,
}

impl AnswerLimit {
    pub(super) const fn new(gap: Duration) -> Self {
        Self { gap, answered: BTreeMap::new() }
    }

    /// Whether the response may be sent now. If not, the peer repeats its request later.
    pub(super) fn allows(&mut self, peer: NodeId, answer: AnswerKind, now: Instant) -> bool {
        let last = self.answered.get(&(peer, answer));
        let is_due = last.is_none_or(|last| now.saturating_duration_since(*last) >= self.gap);
        if is_due {
            self.answered.insert((peer, answer), now);
        }
        is_due
    }

    /// Drops entries that no longer limit anything.
    pub(super) fn clean(&mut self, now: Instant) {
        self.answered.retain(|_, last| now.saturating_duration_since(*last) < self.gap);
    }
}
