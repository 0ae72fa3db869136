//! Decides from a node's own report whether the node is healthy, and whether other nodes refuse it.

use std::collections::BTreeSet;

pub(crate) use qmesh::__cli::health::reasons_not_ready;
use qmesh::diagnostics::About;

/// Counts the distinct nodes that are refused by their peers. Each `About` is the status report of one node.
pub(crate) fn count_refused<'a>(reports: impl IntoIterator<Item = &'a About>) -> usize {
    let mut refused = BTreeSet::new();
    for about in reports {
        // A node is shut out if it has no session and a handshake was rejected.
        if about.reason_shut_out().is_some() {
            refused.insert(&about.node);
        } else {
            // `about.refused` lists the nodes whose connections this node rejects.
            refused.extend(about.refused.iter().map(|other| other.peer.as_ref().unwrap_or(&other.address)));
        }
    }
    refused.len()
}
