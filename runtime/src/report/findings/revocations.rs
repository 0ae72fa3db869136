//! Findings about revoked certificates: nodes whose own certificate was revoked, and nodes that still accept
//! revoked certificates.

use std::collections::BTreeMap;

use super::{Finding, MeshReports, warning};

/// Finds nodes whose certificates were revoked, and nodes with missing or outdated revocation lists.
pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
    for (authority, number) in mesh_reports.by_node.values().flat_map(|about| &about.revocations) {
        let known = newest.entry(authority).or_default();
        *known = (*known).max(*number);
    }
    for (node, about) in &mesh_reports.by_node {
        if about.revoked {
            let what = format!("the certificate of {node} was revoked: other nodes refuse it");
            let advice = "issue one with a new key, `qmesh ca issue NAME`, and restart the node with it";
            found.push(warning("revoked", node, what, advice).error());
        }
        let lists = &about.revocations;
        // Compare only the lists that the node has, because it needs no list from a CA that it does not
        // trust.
        let is_older = |(authority, number): (&String, &u64)| newest.get(&**authority) > Some(number);
        if lists.iter().any(is_older) || (lists.is_empty() && !newest.is_empty()) {
            let what = format!("{node} has an older list of revoked certificates than other nodes");
            let advice = "check its sessions; `qmesh ca revoke --node NODE` gives it the newest list";
            found.push(warning("revocations", node, what, advice));
        }
    }
    found
}
