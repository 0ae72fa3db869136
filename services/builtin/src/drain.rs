//! Waits for `qmesh drain` to take this node's instance of a service out of use.

use qmesh::Context;

/// Resolves when the next drain of this node's instance begins. A drain that is in force already does not
/// count, since the callers of a drained instance have chosen it.
pub(crate) fn next_drain(cx: &Context, service: &str) -> impl Future<Output = ()> + Send + use<> {
    let node = cx.node_ref();
    let mut drains = node.watch_drains(service);
    let was_drained = drains.is_drained(node.name());
    async move {
        while was_drained && drains.is_drained(node.name()) {
            drains.changed().await;
        }
        while !drains.is_drained(node.name()) {
            drains.changed().await;
        }
    }
}
