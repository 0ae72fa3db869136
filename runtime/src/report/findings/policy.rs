//! Findings about the traffic policy: nodes that disagree, injected faults, and canaries that need attention.

use std::collections::BTreeMap;

use super::{Finding, MeshReports, list, warning};
use crate::report::policy::{CanaryState, NodePolicy};

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let policies = || mesh_reports.by_node.values().filter_map(|about| about.policy.as_ref());
    if policies().all(|policy| *policy == NodePolicy::default()) {
        return Vec::new();
    }
    let newest = policies().map(|policy| (policy.number, policy.digest)).max().unwrap_or_default();
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        let (why, advice) = match &about.policy {
            None => (Some("its version does not support policies".to_owned()), "update qmesh on that node"),
            Some(policy) if policy.unreadable.is_some() => {
                (policy.problem(newest), "update qmesh on that node, or run `qmesh policy undo`")
            }
            Some(policy) => (policy.problem(newest), "check its sessions and its data directory"),
        };
        let what = why.map(|why| format!("{node} does not follow the policy: {why}"));
        found.extend(what.map(|what| warning("policy", node, what, advice)));
    }
    if let Some(policy) = policies().find(|policy| !policy.faults.is_empty()) {
        let lines: Vec<_> = policy.faults.iter().map(|line| format!("line {line}")).collect();
        let what = format!("the policy injects faults: {}", list(lines.iter().map(String::as_str)));
        found.push(warning(
            "injected_faults",
            "policy",
            what,
            "`qmesh policy status` shows when they expire",
        ));
    }
    let canaries: BTreeMap<_, _> = policies().flat_map(|policy| &policy.canaries).collect();
    found.extend(canaries.into_iter().map(|(service, (state, what))| match state {
        CanaryState::Aborted => {
            warning("canary", service, what, "stop its instances, and remove the canary from the policy")
        }
        _ => warning("canary", service, what, "`qmesh canary status` shows the figures"),
    }));
    found
}
