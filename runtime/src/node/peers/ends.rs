//! Ends of other nodes. In a large mesh, few nodes have a session with a node that ends. They tell their
//! peers, and each node checks for itself: the system proves the end of a process on the same host at
//! once, and gossip shortly after the last sign of life.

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

/// How many ends may be checked at a time. Gossip finds those that are left out.
const CHECKS_MAX: usize = 64;

/// Within this time, a second report of the same end is the first one on another way.
const ECHO: Duration = Duration::from_secs(1);
/// What others report without proof is passed on once in this time. Otherwise a report could go round and
/// round in a slow mesh.
const RUMOUR: Duration = Duration::from_secs(30);

/// The ends that this node was told of.
#[derive(Debug)]
pub(crate) struct EndReports {
    checks: Arc<Semaphore>,
    heard: Recent,
    passed_on: Recent,
}

/// Runs of known nodes, by id and incarnation, each remembered for a while.
#[derive(Debug)]
struct Recent {
    lasts: Duration,
    runs: Mutex<BTreeMap<(NodeId, u64), Instant>>,
}

impl NodeInner {
    /// Reports that the session with a peer was lost. If the peer's process has certainly ended, the
    /// peer is dead at once.
    pub(crate) fn report_end(self: &Arc<Self>, peer: NodeId) {
        if self.has_ended() {
            return;
        }
        if let Some(record) = self.snapshot().node(peer) {
            self.ends.heard.note(record);
            self.check_end(record, None);
        }
    }

    /// Takes the news that another node has lost its session with a node.
    pub(crate) fn hear_end(self: &Arc<Self>, from: NodeId, ended: &messages::Ended) {
        let Some(id) = <[u8; 16]>::try_from(&*ended.node).ok().map(NodeId::from_bytes) else { return };
        let snapshot = self.snapshot();
        let Some(record) = snapshot.node(id).filter(|record| record.incarnation == ended.incarnation) else {
            return;
        };
        // A session of our own says more.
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
        // The node may have started again meanwhile.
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
        Self { checks: Arc::new(Semaphore::new(CHECKS_MAX)), heard: recent(ECHO), passed_on: recent(RUMOUR) }
    }
}

impl Recent {
    /// Notes a run of a node. Returns whether it was not noted already.
    fn note(&self, record: &NodeRecord) -> bool {
        let (now, run) = (Instant::now(), (record.id, record.incarnation));
        let mut runs = self.runs.lock();
        runs.retain(|_, at| now.saturating_duration_since(*at) < self.lasts);
        let is_new = !runs.contains_key(&run);
        runs.entry(run).or_insert(now);
        is_new
    }
}
