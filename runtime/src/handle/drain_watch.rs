//! Lets a service follow the drains of the mesh's policy.

use std::sync::Arc;

use crate::{handle::node_ref::NodeRef, node::NodeInner, task::ChangeSubscription};

/// Follows which instances of a service `qmesh drain` has taken out of use. Unlike the
/// [drain at shutdown](crate::Context::draining), this one can be undone, and the node keeps running.
#[derive(Debug)]
pub struct DrainWatch {
    node: Arc<NodeInner>,
    service: String,
    changes: ChangeSubscription,
}

impl NodeRef {
    /// Follows the drains of a service, so that it can end its endless streams, or
    /// [hand its work over](crate::Server::hands_over).
    #[must_use]
    pub fn watch_drains(&self, service: &str) -> DrainWatch {
        let node = Arc::clone(self.inner());
        DrainWatch { changes: node.policy_state().changed.follow(), node, service: service.to_owned() }
    }
}

impl DrainWatch {
    /// Whether the instance on the node of this name is drained.
    #[must_use]
    pub fn is_drained(&self, node: &str) -> bool {
        self.node.policy().is_drained(node, &self.service)
    }

    /// Resolves when the drains may have changed since the watch was created or this last resolved.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn changed(&mut self) {
        self.changes.changed().await;
    }
}
