//! Turns the events of gossip into snapshots. Pure: no clock, no task, no lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use qmesh_transport::NodeId;

use super::{Departure, Snapshot, departures::Departures};
use crate::{NodeRecord, NodeState};

/// An event that gossip reports to the [directory](crate::Directory).
#[derive(Debug)]
pub(crate) enum Event {
    /// Records that were received and verified. They may be old or repeated.
    Records(Vec<Arc<NodeRecord>>),
    /// The complete set of live nodes. It may or may not contain this node.
    Alive(BTreeSet<NodeId>),
    /// Nodes that gossip has forgotten.
    Forgotten(Vec<NodeId>),
    /// Nodes whose records no longer count, because their certificates were revoked.
    Revoked(Vec<NodeId>),
}

/// The newest record of each node, and the set of live nodes.
///
/// A node's records are ordered by generation (which increases each time its gossip starts), then by version,
/// so the directory never shows two generations of one node. A node is visible if any of its generations is
/// alive, so a new generation becomes visible with its first record.
pub(super) struct Reducer {
    /// The id of the local node.
    own: NodeId,
    records: BTreeMap<NodeId, Arc<NodeRecord>>,
    alive: BTreeSet<NodeId>,
    departures: Departures,
}

impl Reducer {
    pub(super) const fn new(own: NodeId) -> Self {
        Self { own, records: BTreeMap::new(), alive: BTreeSet::new(), departures: Departures::new() }
    }

    /// Applies an event. Returns whether the snapshot changes.
    pub(super) fn apply(&mut self, event: Event) -> bool {
        match event {
            Event::Records(records) => {
                records.into_iter().fold(false, |changed, record| changed | self.record(record))
            }
            Event::Alive(alive) => self.alive(alive),
            Event::Revoked(ids) => ids.into_iter().fold(false, |changed, id| changed | self.revoke(id)),
            Event::Forgotten(ids) => ids.into_iter().fold(false, |changed, id| changed | self.forget(id)),
        }
    }

    /// Builds the current snapshot.
    pub(super) fn snapshot(&self, version: u64) -> Snapshot {
        let visible = self.records.values().filter(|record| self.is_visible(record)).cloned();
        let gone = self.records.values().filter(|record| record.state == NodeState::Gone);
        Snapshot::new(version, visible, gone.map(|record| record.id).collect())
    }

    pub(super) fn last_departure(&self, node: NodeId) -> Option<Departure> {
        self.departures.last_for(node)
    }

    /// Stores a record, unless it is already known or outdated. Returns whether the snapshot changes.
    fn record(&mut self, record: Arc<NodeRecord>) -> bool {
        let known = self.records.get(&record.id);
        if known.is_some_and(|known| known.order() >= record.order()) {
            return false;
        }
        let was_visible = known.is_some_and(|known| self.is_visible(known));
        let changed = was_visible || self.is_visible(&record);
        if record.state == NodeState::Gone {
            self.departures.add(&record);
        }
        self.records.insert(record.id, record);
        changed
    }

    /// Replaces the set of live nodes. Returns whether the snapshot changes.
    fn alive(&mut self, alive: BTreeSet<NodeId>) -> bool {
        let before = std::mem::replace(&mut self.alive, alive);
        for record in before.difference(&self.alive).filter_map(|id| self.records.get(id)) {
            self.departures.add(record);
        }
        before.symmetric_difference(&self.alive).any(|id| self.is_peer_with_active_record(*id))
    }

    /// Removes the record of a node that gossip has dropped. Never changes the snapshot.
    fn forget(&mut self, id: NodeId) -> bool {
        // Keep the local node and live nodes, even if gossip has dropped them.
        if id == self.own || self.alive.contains(&id) {
            return false;
        }
        // Report no change, because the node was already absent from the snapshot. The removed record only
        // showed whether the node left gracefully or died.
        self.records.remove(&id);
        false
    }

    /// Treats a node as having left, until it announces itself with a valid certificate.
    fn revoke(&mut self, id: NodeId) -> bool {
        let record = self.records.get(&id).filter(|_| id != self.own);
        let Some(record) = record else { return false };
        let was_visible = self.is_visible(record);
        let gone = NodeRecord { state: NodeState::Gone, ..NodeRecord::clone(record) };
        self.departures.add(&gone);
        self.records.insert(id, Arc::new(gone));
        was_visible
    }

    fn is_peer_with_active_record(&self, id: NodeId) -> bool {
        id != self.own && self.records.get(&id).is_some_and(|record| record.state != NodeState::Gone)
    }

    fn is_visible(&self, record: &NodeRecord) -> bool {
        record.state != NodeState::Gone && (record.id == self.own || self.alive.contains(&record.id))
    }
}
