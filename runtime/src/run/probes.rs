//! The liveness and readiness probes on the metrics port. Unlike `qmesh health`, they need no certificate.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{handle::Node, node::NodeInner};

/// The node that the probes of this process check. Cheap to clone; clones share the node.
#[derive(Clone, Debug, Default)]
pub struct Probes(Arc<Mutex<Weak<NodeInner>>>);

impl Probes {
    /// Makes the probes check this node.
    pub(super) fn watch(&self, node: &Node) {
        *self.0.lock() = Arc::downgrade(node.inner());
    }

    /// Whether the probe with this URL path succeeds, or `None` if there is no such probe. All probes fail
    /// until the node has started.
    #[cfg(feature = "telemetry")]
    pub(super) fn check(&self, path: &str) -> Option<bool> {
        use super::health;

        let node = self.0.lock().upgrade();
        let is_ready = |node: Arc<NodeInner>| {
            let (id, nodes) = (node.id().to_string(), node.node_infos());
            let state = nodes.iter().find(|own| own.id == id).map_or("gone", |own| own.state.as_str());
            health::reasons_not_ready(state, &node.tree().list()).is_empty()
                && node.about().reason_shut_out().is_none()
        };
        match path {
            "/livez" => Some(node.is_some_and(|node| node.about().given_up.is_empty())),
            "/readyz" => Some(node.is_some_and(is_ready)),
            _ => None,
        }
    }
}
