//! Notices that a node has lost the rest of its mesh.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{events::MeshEvent, node::NodeInner};

/// Maximum missing peers that an isolated node lists. The rest are omitted.
const NAMED_MAX: usize = 8;

/// A node has no peer outside of its data directory, although its host has joined a mesh, or it knew such
/// peers and they have not left.
#[derive(Clone, Debug)]
pub(crate) struct Alone {
    /// For how long.
    pub(crate) time: Duration,
    /// The names of peers that fell silent.
    pub(crate) missing: Vec<String>,
}

impl NodeInner {
    /// Whether the node has been alone for longer than it takes to find the others.
    pub(crate) fn alone(&self) -> Option<Alone> {
        let since = (*self.alone_since.lock())?;
        let time = Some(since.elapsed()).filter(|time| *time >= self.config().seed_interval)?;
        Some(Alone { time, missing: self.missing_peers()? })
    }

    /// The peers that fell silent, if the node is alone at this moment.
    fn missing_peers(&self) -> Option<Vec<String>> {
        let known = self.parts.peer_store.known();
        let mut missing = (!known.has_present()).then(|| known.silent_names())?;
        missing.truncate(NAMED_MAX);
        (self.parts.has_joined || !missing.is_empty()).then_some(missing)
    }
}

/// Reports when the node is alone, and when that ends, until the node drains.
pub(super) async fn report(node: &NodeInner) {
    let mut changes = node.follow_changes();
    loop {
        while node.missing_peers().is_none() {
            changes.changed().await;
        }
        *node.alone_since.lock() = Some(Instant::now());
        sleep(node.config().seed_interval).await;
        if node.is_draining() {
            return;
        }
        if let Some(Alone { time, missing }) = node.alone() {
            node.events().tell(MeshEvent::Alone { for_s: time.as_secs(), missing });
            while !node.parts.peer_store.known().has_present() {
                changes.changed().await;
            }
            node.events().tell(MeshEvent::Rejoined {});
        }
        *node.alone_since.lock() = None;
    }
}
