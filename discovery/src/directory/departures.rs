//! Departures of nodes, which are retained for longer than their records.

use std::collections::VecDeque;

use qmesh_transport::NodeId;

use crate::{NodeRecord, NodeState};

/// Maximum departed nodes to track. A call to a reference on a tracked node fails fast. At the limit, the
/// oldest departure is evicted, and calls to that node wait until their deadline.
const DEPARTURES_MAX: usize = 1024;

/// A node leaving the mesh or being declared dead. See
/// [`Directory::last_departure`](crate::Directory::last_departure).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Departure {
    /// The incarnation that departed.
    pub incarnation: u64,
    /// Whether the node left gracefully or was revoked. Otherwise it was declared dead, and may return.
    pub has_left: bool,
}

/// The last departure of each node, oldest first.
#[derive(Debug)]
pub(super) struct Departures(VecDeque<(NodeId, Departure)>);

impl Departures {
    pub(super) const fn new() -> Self {
        Self(VecDeque::new())
    }

    /// Records the departure of this record's incarnation.
    pub(super) fn add(&mut self, record: &NodeRecord) {
        self.0.retain(|(id, _)| *id != record.id);
        if self.0.len() >= DEPARTURES_MAX {
            self.0.pop_front();
        }
        let departure =
            Departure { incarnation: record.incarnation, has_left: record.state == NodeState::Gone };
        self.0.push_back((record.id, departure));
    }

    pub(super) fn last_for(&self, node: NodeId) -> Option<Departure> {
        self.0.iter().find(|(id, _)| *id == node).map(|(_, departure)| *departure)
    }
}
