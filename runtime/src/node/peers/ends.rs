//! Spreads reports of lost nodes. In a large mesh, few nodes have a session with a node that dies. They
//! notify their peers, and each node verifies the report itself. The operating system confirms a process exit
//! on the same host immediately; otherwise gossip confirms it shortly after the last heartbeat.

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
pub(crate) struct EndReports {
    checks: Arc<Semaphore>,
    heard: Recent,
    passed_on: Recent,
}

/// A set of node incarnations whose entries expire.
#[derive(Debug)]
struct Recent {
    lasts: Duration,
    runs: Mutex<BTreeMap<(NodeId, u64), Instant>>,
}

impl NodeInner {
    /// Reports that the session with a peer was lost. If the peer's process has provably exited, the peer is
    /// declared dead immediately.
    pub(crate) fn report_end(self: &Arc<Self>, peer: NodeId) {
        if self.has_ended() {
            return;
        }
        if let Some(record) = self.snapshot().node(peer) {
            self.ends.heard.note(record);
            self.check_end(record, None);
        }
    }

    /// Handles a peer's report that it lost its session with another node.
    pub(crate) fn handle_end_report(self: &Arc<Self>, from: NodeId, ended: &messages::Ended) {
        let Some(id) = <[u8; 16]>::try_from(&*ended.node).ok().map(NodeId::from_bytes) else { return };
        let snapshot = self.snapshot();
        let Some(record) = snapshot.node(id).filter(|record| record.incarnation == ended.incarnation) else {
            return;
        };
        // A live session with the node outweighs the report.
        let is_connected = self.known_peer(id).is_some_and(|peer| peer.is_connected());
        if id != self.id() && !is_connected && self.ends.heard.note(record) {
            self.gopher_map().suspect(id);
            self.check_end(record, Some(from));
        }
    }

    fn check_end(self: &Arc<Self>, record: &Arc<NodeRecord>, heard_from: Option<NodeId>) {
        let Ok(place) = Arc::clone(&self.ends.checks).try_acquire_owned() else { return };
        let (node, record) = (Arc::clone(self), Arc::clone(record));
        task::spawn_in(self.tasks(), async move {
            let _place = place;
            for address in &record.addresses {
                if is_deserted(address).await {
                    node.bury(&record);
                    return node.pass_end_on(&record, heard_from);
                }
            }
            if node.ends.passed_on.note(&record) || heard_from.is_none() {
                node.pass_end_on(&record, heard_from);
            }
        });
    }

    fn bury(&self, record: &NodeRecord) {
        // The node may have restarted in the meantime.
        if self.snapshot().node(record.id).is_some_and(|now| now.incarnation == record.incarnation) {
            self.gopher_map().bury(record.id);
        }
    }

    fn pass_end_on(&self, record: &NodeRecord, heard_from: Option<NodeId>) {
        let ended = messages::Ended { node: record.id.as_bytes().to_vec(), incarnation: record.incarnation };
        for link in self.links() {
            let peer = link.session().peer().id();
            if Some(peer) != heard_from && peer != record.id {
                control::send(&link.control, Kind::Ended(ended.clone()));
            }
        }
    }
}

// === impl EndReports, Recent ===

impl Default for EndReports {
    fn default() -> Self {
        let recent = |lasts| Recent { lasts, runs: Mutex::default() };
        Self {
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            heard: recent(DUPLICATE_WINDOW),
            passed_on: recent(UNCONFIRMED_INTERVAL),
        }
    }
}

impl Recent {
    /// Records a node's incarnation. Returns whether it is new.
    fn note(&self, record: &NodeRecord) -> bool {
        let (now, run) = (Instant::now(), (record.id, record.incarnation));
        let mut runs = self.runs.lock();
        runs.retain(|_, at| now.saturating_duration_since(*at) < self.lasts);
        let is_new = !runs.contains_key(&run);
        runs.entry(run).or_insert(now);
        is_new
    }
}
