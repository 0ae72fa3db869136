//! What the directory tells about the instances of a workflow. Each announces its version with its companion.

use qmesh::{Context, NodeRef, directory::NodeRecord};

/// The name of the companion of a workflow.
pub(crate) fn companion(workflow: &str) -> String {
    format!("workflow.{workflow}")
}

/// Hands this instance's runs to the instances with at least this version, if there is one.
pub(crate) fn yield_to(cx: &Context, version: u32) -> bool {
    let companion = companion(cx.service());
    cx.yield_keys(move |record| version_of(record, &companion).is_some_and(|other| other >= version))
}

/// Whether an instance has a higher version than this.
pub(crate) fn any_is_newer(cx: &Context, version: u32) -> bool {
    let (companion, snapshot) = (companion(cx.service()), cx.node_ref().directory().snapshot());
    snapshot.endpoints(&companion).iter().any(|record| version_of(record, &companion) > Some(version))
}

/// A value that changes whenever runs may have moved.
pub(crate) fn placement(node: &NodeRef, workflow: &str) -> impl PartialEq + Send + use<> {
    let snapshot = node.directory().snapshot();
    let instance = |record: &NodeRecord| {
        (record.id, record.incarnation, record.service(workflow).map(|service| service.weight))
    };
    Vec::from_iter(snapshot.endpoints(workflow).iter().map(|record| instance(record)))
}

fn version_of(record: &NodeRecord, companion: &str) -> Option<u32> {
    record.service(companion)?.version.parse().ok()
}
