//! Spreads reports of lost nodes (`Ended` messages). In a large mesh, few nodes have a session with a node
//! that dies. Those nodes notify their peers, and each recipient verifies the report itself. If the lost node
//! ran on the same host, the operating system confirms its exit immediately; otherwise gossip confirms it
//! shortly after the last heartbeat.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh_discovery::NodeRecord;
use qmesh_transport::{NodeId, is_deserted};
use tokio::{sync::Semaphore, time::Instant};

use crate::{
    node::NodeInner,
    task,
    wire::{
        control,
        messages::{self, control::Kind},
    },
};

/// Maximum reports verified concurrently. Gossip detects the remaining deaths.
const CHECKS_MAX: usize = 64;

/// Within this window, a second report about the same node is treated as a duplicate.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);
/// Minimum interval between forwards of the same unconfirmed report. Without it, a report could circulate
/// forever in a slow mesh.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(30);

/// The reports of lost nodes that this node has received.
#[derive(Debug)]
pub(crate) struct LossReports {
    /// Limits how many reports are verified concurrently.
    checks: Arc<Semaphore>,
    /// The nodes that were reported recently, to detect duplicate reports.
    received: ExpiringSet,
    /// The nodes about which an unconfirmed report was forwarded recently.
    forwarded: ExpiringSet,
}

/// A set of node incarnations whose entries expire.
#[derive(Debug)]
struct ExpiringSet {
    ttl: Duration,
    entries: Mutex<BTreeMap<(NodeId, u64), Instant>>,
}

impl NodeInner {
    /// Reports that the session with a peer was lost. If the peer's process has provably exited, the peer is
    /// declared dead immediately.
    pub(crate) fn report_lost_session(self: &Arc<Self>, peer: NodeId) {
        if self.has_ended() {
            return;
        }
        if let Some(record) = self.snapshot().node(peer) {
            // `ends` holds this node's `LossReports`.
            self.ends.received.insert(record);
            self.verify_loss(record, None);
        }
    }

    /// Handles a peer's report that it lost its session with another node.
    pub(crate) fn handle_loss_report(self: &Arc<Self>, from: NodeId, ended: &messages::Ended) {
        let Some(id) = <[u8; 16]>::try_from(&*ended.node).ok().map(NodeId::from_bytes) else { return };
        let snapshot = self.snapshot();
        let Some(record) = snapshot.node(id).filter(|record| record.incarnation == ended.incarnation) else {
            return;
        };
        // Ignore the report if this node has a live session with the reported node.
        let is_connected = self.known_peer(id).is_some_and(|peer| peer.is_connected());
        if id != self.id() && !is_connected && self.ends.received.insert(record) {
            // `GopherMap`, the gossip component, contains the failure detector.
            self.gopher_map().suspect(id);
            self.verify_loss(record, Some(from));
        }
    }

    fn verify_loss(self: &Arc<Self>, record: &Arc<NodeRecord>, reported_by: Option<NodeId>) {
        let Ok(permit) = Arc::clone(&self.ends.checks).try_acquire_owned() else { return };
        let (node, record) = (Arc::clone(self), Arc::clone(record));
        task::spawn_in(self.tasks(), async move {
            let _permit = permit;
            for address in &record.addresses {
                // If nothing listens on its Unix socket any more, the process has exited.
                if is_deserted(address).await {
                    node.declare_dead(&record);
                    return node.forward_report(&record, |peer| Some(peer) != reported_by);
                }
            }
            if node.ends.forwarded.insert(&record) || reported_by.is_none() {
                // Forward a peer's unconfirmed report to persistent peers only. An overloaded mesh loses many
                // sessions, and a copy of each report on each session would add to the load.
                let is_persistent = |id| node.known_peer(id).is_some_and(|peer| peer.is_persistent());
                node.forward_report(&record, |peer| {
                    reported_by.is_none_or(|from| from != peer && is_persistent(peer))
                });
            }
        });
    }

    fn declare_dead(&self, record: &NodeRecord) {
        // Declare only this incarnation dead, because the node may have restarted in the meantime.
        if self.snapshot().node(record.id).is_some_and(|now| now.incarnation == record.incarnation) {
            // `bury` marks the node as dead in `GopherMap`.
            self.gopher_map().bury(record.id);
        }
    }

    fn forward_report(&self, record: &NodeRecord, is_recipient: impl Fn(NodeId) -> bool) {
        let ended = messages::Ended { node: record.id.as_bytes().to_vec(), incarnation: record.incarnation };
        for link in self.links() {
            let peer = link.session().peer().id();
            if peer != record.id && is_recipient(peer) {
                control::send(&link.control, Kind::Ended(ended.clone()));
            }
        }
    }
}

// === impl LossReports, ExpiringSet ===

impl Default for LossReports {
    fn default() -> Self {
        let recent = |ttl| ExpiringSet { ttl, entries: Mutex::default() };
        Self {
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            received: recent(DUPLICATE_WINDOW),
            forwarded: recent(UNCONFIRMED_INTERVAL),
        }
    }
}

impl ExpiringSet {
    /// Records a node's incarnation. Returns whether it is new.
    fn insert(&self, record: &NodeRecord) -> bool {
        let (now, key) = (Instant::now(), (record.id, record.incarnation));
        let mut entries = self.entries.lock();
        entries.retain(|_, at| now.saturating_duration_since(*at) < self.ttl);
        let is_new = !entries.contains_key(&key);
        entries.entry(key).or_insert(now);
        is_new
    }
}
