//! Decides from a node's own report whether the node is healthy, and whether other nodes refuse it.

use std::collections::BTreeSet;

pub(crate) use qmesh::__cli::health::reasons_not_ready;
use qmesh::About;

/// Counts the distinct nodes that are refused by their peers, according to the given node reports.
pub(crate) fn count_refused<'a>(abouts: impl IntoIterator<Item = &'a About>) -> usize {
    let mut refused = BTreeSet::new();
    for about in abouts {
        if about.reason_shut_out().is_some() {
            refused.insert(&about.node);
        } else {
            refused.extend(about.refused.iter().map(|other| other.peer.as_ref().unwrap_or(&other.address)));
        }
    }
    refused.len()
}
