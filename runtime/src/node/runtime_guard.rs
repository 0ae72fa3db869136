//! Stops a node when the tokio runtime in which it was started shuts down.

use std::{
    future::pending,
    sync::{Arc, Weak},
};

use crate::{node::NodeInner, task};

/// Stops the node when dropped. A runtime drops all its tasks, including this guard, on shutdown.
struct RuntimeGuard(Weak<NodeInner>);

/// Ties the node's lifetime to the current runtime.
pub(crate) fn watch(node: &Arc<NodeInner>) {
    let guard = RuntimeGuard(Arc::downgrade(node));
    task::spawn_in(node.tasks(), async move {
        let _guard = guard;
        pending::<()>().await;
    });
}

// === impl RuntimeGuard ===

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        if let Some(node) = self.0.upgrade() {
            node.stop_with_runtime();
        }
    }
}
