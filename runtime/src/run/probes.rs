//! The liveness and readiness probes on the metrics port. Unlike `qmesh health`, they need no certificate.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{handle::Node, http::PortTasks, node::NodeInner};

/// The node that the probes of this process check. Cheap to clone; clones share the node.
#[derive(Clone, Debug, Default)]
pub struct Probes {
    node: Arc<Mutex<Weak<NodeInner>>>,
    pub(super) port: PortTasks,
}

impl Probes {
    /// Makes the probes check this node, and adds their port to its supervision tree.
    pub(super) fn watch(&self, node: &Node) {
        *self.node.lock() = Arc::downgrade(node.inner());
        self.port.add_to(node.inner().tree(), "metrics");
    }

    /// The node's limit on the port's connections, once it has started.
    #[cfg(feature = "telemetry")]
    pub(super) fn limiter(&self) -> Option<crate::limit::Limiter> {
        let node = self.node.lock().upgrade()?;
        Some(node.limiters.get(crate::limit::Limit::MetricsConnections))
    }

    /// Whether the probe with this URL path succeeds, or `None` if there is no such probe. All probes fail
    /// until the node has started.
    #[cfg(feature = "telemetry")]
    pub(super) fn check(&self, path: &str) -> Option<bool> {
        use qmesh_discovery::NodeState;

        use super::health;

        let node = self.node.lock().upgrade();
        let is_ready = |node: Arc<NodeInner>| {
            node.snapshot().node(node.id()).is_some_and(|own| own.state == NodeState::Ready)
                && !node.policy().is_node_drained(node.name())
                && health::reasons_not_ready("ready", &node.tree().list()).is_empty()
                && !node.is_shut_out()
                && node.lockout().is_none()
                && node.unusable_stores().is_empty()
        };
        match path {
            "/livez" => Some(node.is_some_and(|node| node.given_up().is_empty())),
            "/readyz" => Some(node.is_some_and(is_ready)),
            _ => None,
        }
    }
}

#[cfg(all(test, unix, feature = "telemetry"))]
mod tests {
    use std::time::Duration;

    use qmesh_discovery::SeedSource;
    use qmesh_transport::{Authority, Identity, MemoryNetwork};
    use tokio::time::timeout;

    use super::*;
    use crate::events::MeshEvent;

    /// The name of a headless Service in Kubernetes has no addresses until its first pod is ready.
    #[tokio::test]
    async fn a_first_node_is_ready_although_the_system_resolver_finds_no_address_of_its_seed() {
        // No query can hold a label of 64 bytes, so none is sent. The name also reaches the system's resolver
        // with the feature `dns`.
        let host = format!("{}.invalid.", "a".repeat(64));
        let node = Node::builder("first")
            .identity(Identity::issued_by(&Authority::ephemeral("test").unwrap()))
            .memory(&MemoryNetwork::new(0))
            .seeds(SeedSource::Dns { host, port: 4433, server: None });
        let node = node.start().await.unwrap();
        let probes = Probes::default();
        probes.watch(&node);

        let mut events = node.events();
        let failed_lookup = async {
            loop {
                if let MeshEvent::SeedSilent { why, .. } = &events.next().await.unwrap().event {
                    return why.clone();
                }
            }
        };
        let why = timeout(Duration::from_secs(30), failed_lookup).await.unwrap();
        assert!(why.contains("failed to lookup address information"), "{why}");
        assert_eq!(probes.check("/livez"), Some(true));
        assert_eq!(probes.check("/readyz"), Some(true));
        node.shutdown().await;
    }
}
