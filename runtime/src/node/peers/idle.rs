//! Decides which peers are *persistent*, so that their sessions stay open without calls, and closes other
//! idle sessions. Both nodes agree before closing, so that no call is lost. The next call dials again.

use std::{collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use qmesh_discovery::{FULL_MESH_MAX, SESSION_IDLE_TIMEOUT, neighbours};
use qmesh_transport::NodeId;
use tokio::time::{Instant, sleep};

use crate::{
    node::{NodeInner, Peer},
    wire::{control, link::Link, messages::control::Kind, path_kind::PathKind},
};

/// Interval between checks for idle sessions.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between test dials, which check that an idle session could be reopened. They repeat until one
/// succeeds.
const TEST_DIAL_INTERVAL: Duration = Duration::from_mins(5);

impl NodeInner {
    /// Recomputes which members are persistent peers, and requests the missing sessions with them.
    /// `should_dial` returns whether this node should dial a member immediately; otherwise the member dials.
    pub(super) fn update_persistent_peers(self: &Arc<Self>, should_dial: impl Fn(NodeId) -> bool) {
        let snapshot = self.snapshot();
        let members = || snapshot.nodes().map(|record| record.id).filter(|id| *id != self.id());
        let persistent: BTreeSet<_> = if snapshot.nodes().len() <= FULL_MESH_MAX {
            members().collect()
        } else {
            neighbours(self.id(), members()).into_iter().chain(self.persistent_relays()).collect()
        };
        for id in members() {
            // Create a `Peer` only for persistent peers. Most members of a large mesh need none.
            let is_persistent = persistent.contains(&id);
            let Some(peer) = (if is_persistent { Some(self.peer(id)) } else { self.known_peer(id) }) else {
                continue;
            };
            peer.set_persistent(is_persistent);
            if is_persistent && !self.is_draining() && peer.is_usable() && should_dial(id) {
                peer.request_session(self);
            }
        }
    }
}

/// Resolves when both nodes have agreed that the session is not needed.
pub(super) async fn wait_for_agreement(node: &NodeInner, peer: &Peer, link: &Link) {
    if link.rank().path == PathKind::Pipes {
        return pending().await;
    }
    let (mut used_at, mut written) = (Instant::now(), 0);
    let (mut can_redial, mut next_test_dial) = (false, used_at);
    loop {
        tokio::select! {
            biased;
            () = link.idle_close.wait_for_message() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
        if !can_redial && !peer.is_persistent() && next_test_dial <= Instant::now() {
            can_redial = can_dial(node, peer, link).await;
            next_test_dial = Instant::now() + TEST_DIAL_INTERVAL;
        }
        let has_written = std::mem::replace(&mut written, link.written()) != written;
        let is_needed = has_written || !can_redial || is_needed(node, peer, link);
        if is_needed {
            used_at = Instant::now();
        }
        if link.idle_close.take_agreement() {
            // The peer accepted this node's offer. Calls that started since the offer run to completion
            // before the session closes.
            return;
        }
        if link.idle_close.take_offer() && !is_needed {
            // Accept the peer's offer. Retire the session first, so that no call starts on this side after
            // the reply.
            link.retire();
            control::send(&link.control, Kind::Rest(true));
            return;
        }
        if used_at.elapsed() >= SESSION_IDLE_TIMEOUT {
            // Offer to close the session. `Rest(false)` is the offer, and `Rest(true)` accepts it.
            control::send(&link.control, Kind::Rest(false));
            used_at = Instant::now();
        }
    }
}

/// Whether this node could redial the peer after closing the session. It cannot if the peer is behind a NAT
/// or a proxy.
async fn can_dial(node: &NodeInner, peer: &Peer, link: &Link) -> bool {
    let Some(record) = node.snapshot().node(peer.id()).cloned() else { return false };
    let was_dialled = link.is_dialled() && record.addresses.contains(&link.session().remote_address());
    if was_dialled || link.rank().path == PathKind::Relay {
        return true;
    }
    let addresses = peer.paths.lock().order(&record.addresses, Instant::now());
    node.answers_at(addresses, peer.id()).await
}

/// Whether this node needs the session. The peer decides for itself.
fn is_needed(node: &NodeInner, peer: &Peer, link: &Link) -> bool {
    peer.is_persistent()
        || link.is_calling()
        || link.has_streams()
        || link.has_pending_queries()
        || node.is_draining()
        || node.routes().were_used_for_peer(peer.id(), SESSION_IDLE_TIMEOUT)
}
