//! Keeps the list of dead nodes in sync with the directory.

use std::time::Duration;

use qmesh_discovery::{Change, NodeRecord, NodeState};

use crate::{
    events,
    node::{
        NodeInner,
        diagnostics::dead_nodes::{DeadNode, DeadNodes},
    },
    report::{Departure, NodeInfo},
    time::duration::millis,
};

/// Lower bound on the estimated failure detection time, which is otherwise the sessions' idle timeout.
const DETECTION_MIN: Duration = Duration::from_secs(3);

impl NodeInner {
    /// Updates the dead nodes after a directory change.
    pub(super) fn track_deaths(&self, change: &Change) {
        let dead = &self.diagnostics().dead_nodes;
        if let Change::Joined(record) | Change::Updated { after: record, .. } = change {
            self.diagnostics().store_servers.lock().record(record);
        }
        match change {
            // A draining node counts as having left, not died: it was stopping on purpose, even if its last
            // record was lost.
            Change::Died(record) if record.state != NodeState::Draining => self.record_death(record),
            Change::Died(record) | Change::Left(record) => dead.lock().record_departure(Departure {
                name: record.name.clone(),
                incarnation: record.incarnation,
                addresses: events::addresses(&record.addresses),
            }),
            Change::Updated { before, after } if before.incarnation != after.incarnation => {
                dead.lock().record_return(&after.name);
            }
            Change::Joined(record) | Change::Updated { after: record, .. } => {
                dead.lock().record_alive(record, self.id(), || self.knows_issuer());
            }
        }
    }

    fn record_death(&self, record: &NodeRecord) {
        let state = "gone".to_owned();
        let mut node =
            NodeInfo { state, connected: false, path: None, round_trip_us: None, ..self.node_info(record) };
        node.blocked.clear();
        // Estimate the time of death, because a replacement may start before the death is detected. Members
        // that started after that time count as new, so they may be the replacement. A member's incarnation
        // number is its start time.
        let idle_timeout = self.config().quic.idle_timeout;
        let died_ms = self.clock().now_ms().saturating_sub(millis(idle_timeout.max(DETECTION_MIN)));
        let new_from_ms = died_ms.max(record.incarnation.saturating_add(millis(idle_timeout)));
        let is_new =
            |member: &NodeRecord| (new_from_ms..=self.clock().now_ms()).contains(&member.incarnation);
        let snapshot = self.snapshot();
        let members = snapshot.nodes().filter(|member| !is_new(member));
        let was_issuer = self.issuers.list(|_any| true).contains(&record.id);
        self.diagnostics().dead_nodes.lock().record(
            node,
            was_issuer,
            members.map(|member| member.name.as_str()),
        );
    }

    /// The nodes that died, and were neither replaced nor forgotten.
    pub(crate) fn dead_nodes(&self) -> Vec<DeadNode> {
        let mut dead = self.diagnostics().dead_nodes.lock();
        self.remove_the_living(&mut dead);
        dead.list()
    }

    /// Adds the dead nodes that a peer knows. Its list may be older than this node's directory, and may even
    /// name this node.
    pub(crate) fn add_dead_nodes(&self, of_peer: Vec<DeadNode>) {
        let mut dead = self.diagnostics().dead_nodes.lock();
        for node in of_peer {
            dead.add(node);
        }
        self.remove_the_living(&mut dead);
    }

    fn remove_the_living(&self, dead: &mut DeadNodes) {
        for record in self.snapshot().nodes() {
            dead.record_alive(record, self.id(), || self.knows_issuer());
        }
    }

    /// Forgets the dead node called `name`. Returns whether such a node was known.
    pub(crate) fn forget_dead(&self, name: &str) -> bool {
        self.history().forget_crashes(name);
        let mut was_known = self.diagnostics().dead_nodes.lock().forget(name);
        was_known |= self.diagnostics().store_servers.lock().forget(name, &self.snapshot());
        self.parts.peer_store.change(|known| was_known |= known.mark_as_left(name));
        was_known
    }

    /// Whether this node, or a live member that it has contacted, issues certificates.
    fn knows_issuer(&self) -> bool {
        let snapshot = self.snapshot();
        self.issuer().is_some()
            || self.issuers.list(|_any| true).iter().any(|id| snapshot.node(*id).is_some())
    }
}
