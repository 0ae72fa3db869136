//! Detects that a node is isolated from the rest of its mesh.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{events::MeshEvent, node::NodeInner};

/// Maximum missing peers that an isolated node lists. The rest are omitted.
const NAMED_MAX: usize = 8;

/// The state of an isolated node. A node is isolated if its only peers share its data directory, although it
/// should have others: its host has joined a mesh, or peers that it knew disappeared without leaving.
#[derive(Clone, Debug)]
pub(crate) struct Isolation {
    /// How long the node has been isolated.
    pub(crate) time: Duration,
    /// The names of unresponsive peers.
    pub(crate) missing: Vec<String>,
}

impl NodeInner {
    /// Returns the isolation state, if it has lasted longer than discovery normally takes.
    pub(crate) fn isolation(&self) -> Option<Isolation> {
        let since = (*self.isolated_since.lock())?;
        let time = Some(since.elapsed()).filter(|time| *time >= self.config().seed_interval)?;
        Some(Isolation { time, missing: self.missing_peers()? })
    }

    /// The peers that this node has known, also before a restart, and that disappeared without leaving.
    pub(crate) fn unresponsive_peers(&self) -> Vec<String> {
        self.parts.peer_store.known().unresponsive_names()
    }

    /// Returns the unresponsive peers, if the node is currently isolated.
    pub(crate) fn missing_peers(&self) -> Option<Vec<String>> {
        let known = self.parts.peer_store.known();
        let mut missing = (!known.has_peer_in_directory()).then(|| known.unresponsive_names())?;
        missing.truncate(NAMED_MAX);
        (self.parts.has_joined || !missing.is_empty()).then_some(missing)
    }
}

/// Reports when the node becomes isolated and when it recovers, until the node drains.
pub(super) async fn report(node: &NodeInner) {
    let mut changes = node.follow_changes();
    loop {
        while node.missing_peers().is_none() {
            changes.changed().await;
        }
        *node.isolated_since.lock() = Some(Instant::now());
        sleep(node.config().seed_interval).await;
        if node.is_draining() {
            return;
        }
        if let Some(Isolation { time, missing }) = node.isolation() {
            node.events().emit(MeshEvent::Alone { for_s: time.as_secs(), missing });
            while !node.parts.peer_store.known().has_peer_in_directory() {
                changes.changed().await;
            }
            node.events().emit(MeshEvent::Rejoined {});
        }
        *node.isolated_since.lock() = None;
    }
}
