//! The loop that stores the known peers and dials the missing ones, so that a mesh re-forms without its
//! seeds.

use std::{path::Path, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use qmesh_discovery::{Change, NodeRecord};
use qmesh_transport::Address;
use tokio::time::{Instant, sleep_until};

use crate::{
    node::{
        NodeInner,
        peers::{alone, dial::DialProblem, known::MissingPeer},
    },
    wire::path_kind::PathKind,
};

/// Delay between successive redials. The first redial is delayed by as much, to give the seeds a head start.
const STAGGER: Duration = Duration::from_millis(100);
/// Maximum concurrent dials to missing peers. The rest wait.
const IN_FLIGHT_MAX: usize = 32;

pub(crate) async fn run(node: Arc<NodeInner>) -> Result<(), String> {
    tokio::join!(biased; node.parts.peer_store.write_changes(), dial_rounds(&node), alone::report(&node));
    Ok(())
}

/// Starts a round every interval, even while dials from earlier rounds are pending.
async fn dial_rounds(node: &Arc<NodeInner>) {
    let (mut waiting, mut dials) = (Vec::new().into_iter(), FuturesUnordered::new());
    let (mut next_round, mut next_dial) = (Instant::now() + STAGGER, Instant::now());
    while !node.is_draining() {
        tokio::select! {
            biased;
            Some(has_session) = dials.next() => {
                if has_session {
                    // Delay the next dial, because gossip may now discover the other peers.
                    next_dial = Instant::now() + node.config().gossip.interval * 2;
                }
            }
            () = sleep_until(next_dial), if waiting.len() > 0 && dials.len() < IN_FLIGHT_MAX => {
                dials.extend(waiting.next().map(|peer| redial(node, peer)));
                next_dial = Instant::now() + STAGGER;
            }
            () = sleep_until(next_round), if waiting.len() == 0 => {
                waiting = node.parts.peer_store.known().next_round(node.clock().now_ms()).into_iter();
                next_round = Instant::now() + node.round_interval();
            }
        }
    }
}

/// Dials the addresses of a missing peer, and accepts any member that answers there. Returns whether there is
/// a new session.
async fn redial(node: &Arc<NodeInner>, MissingPeer { id, mut addresses }: MissingPeer) -> bool {
    let snapshot = node.snapshot();
    if snapshot.node(id).is_some() || node.known_peer(id).is_some_and(|peer| peer.is_connected()) {
        return false;
    }
    // Skip the addresses that a current member has taken over.
    addresses.retain(|address| !snapshot.nodes().any(|record| record.addresses.contains(address)));
    addresses.sort_by_key(PathKind::of);
    let dialler = Arc::clone(node);
    let dialling =
        async move { dialler.dial_unless(addresses, Some(id), None, NodeInner::is_redundant).await };
    let dialled = node.shards().next().run(dialling).await;
    if let Some(greeted) = dialled.session {
        node.adopt_session(greeted).await;
        return true;
    }
    tracing::debug!(
        target: "qmesh::runtime", peer = %id, dialled.missed = ?dialled.failed,
        "a known peer does not answer"
    );
    if let Some(refusal) =
        dialled.failed.iter().find(|one| matches!(one.error, Some(DialProblem::Refused(_))))
    {
        node.parts.peer_store.change(|known| known.record_refusal(id, &refusal.address));
    }
    false
}

impl NodeInner {
    /// Applies a change of the directory to the known peers.
    pub(super) fn remember_peer(&self, change: &Change) {
        let (record, store) = (change.record(), &self.parts.peer_store);
        match change {
            Change::Updated { before, after } if before.addresses == after.addresses => {}
            Change::Joined(_) | Change::Updated { .. } if self.shares_data_dir(record) => {}
            Change::Joined(_) | Change::Updated { .. } => {
                store.change(|known| known.record_present(record.id, &record.name, &record.addresses));
            }
            Change::Left(_) | Change::Died(_) => {
                let has_left = matches!(change, Change::Left(_));
                store.change(|known| known.record_missing(record.id, has_left, self.clock().now_ms()));
            }
        }
    }

    /// Whether a peer shares this node's data directory, through which the two nodes discover each other
    /// anyway.
    fn shares_data_dir(&self, record: &NodeRecord) -> bool {
        let has_folder = |root: &Path| root.join("nodes").join(&record.name).join("running").exists();
        record.addresses.iter().any(Address::is_loopback) && self.data_dir().is_some_and(has_folder)
    }
}
