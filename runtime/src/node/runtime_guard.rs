//! Ends a node with the tokio runtime in which it was started.

use std::{
    future::pending,
    sync::{Arc, Weak},
};

use crate::{node::NodeInner, task};

/// Ends the node when the runtime drops it, which drops all its tasks.
struct RuntimeGuard(Weak<NodeInner>);

/// Ends the node with the current runtime.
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
            node.end_with_runtime();
        }
    }
}
