//! Pings the peers of a node. An open session does not prove reachability, because it survives a broken path
//! until its idle timeout.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh_discovery::{NodeRecord, NodeState};
use tokio::time::{Instant, sleep};

use crate::{
    node::NodeInner,
    report::About,
    wire::{control::send, messages::control::Kind},
};

/// How long to wait for any data from a peer after a ping. If none arrives, the two nodes are reported to
/// have no path between them.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval for polling the count of received bytes after a ping.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the node's status report, including its unresponsive peers.
pub(super) async fn about(node: &NodeInner) -> About {
    let snapshot = node.snapshot();
    let mut pings = Vec::new();
    for record in snapshot.nodes().filter(|record| record.id != node.id()) {
        if record.state != NodeState::Draining && !node.is_draining() {
            pings.push(name_if_unresponsive(node, record));
        }
    }
    let unresponsive = join_all(pings).await.into_iter().flatten().collect();
    About { unresponsive, ..node.about() }
}

/// Pings a peer, and returns its name if it does not respond. Any bytes count as a response, since a pong may
/// wait behind the data on a saturated link.
async fn name_if_unresponsive(node: &NodeInner, record: &NodeRecord) -> Option<String> {
    let peer = node.known_peer(record.id)?;
    let received = || peer.current().map(|link| link.session().stats().bytes_received);
    let (before, deadline) = (received(), Instant::now() + PING_TIMEOUT);
    if let Some(link) = peer.current() {
        send(&link.control, Kind::Ping(0));
    }
    loop {
        match received() {
            // A missing session is a fault only if the node needs that session. In a large mesh, most pairs
            // of nodes have none.
            None if !peer.is_persistent() && !peer.is_requested() => return None,
            Some(bytes) if Some(bytes) != before => return None,
            _ if Instant::now() >= deadline => return Some(record.name.clone()),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}
