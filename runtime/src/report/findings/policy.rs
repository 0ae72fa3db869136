//! Findings about the traffic policy: nodes that disagree, conflicts, injected faults, canaries that need
//! attention, and services without an instance in use.

use std::collections::BTreeMap;

use super::{Finding, MeshReports, list, warning};
use crate::report::policy::{CanaryState, NodePolicy};

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let policies = || mesh_reports.by_node.values().map(|about| &about.policy);
    if policies().all(|policy| policy.latest() == 0 && policy.unstored.is_none()) {
        return Vec::new();
    }
    let newest = &NodePolicy::newest(policies());
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        let why = about.policy.problem(newest);
        let advice = if about.policy.unreadable.is_some() {
            "update qmesh on that node, or run `qmesh policy undo`"
        } else {
            "check its sessions and its data directory"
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
            warning("canary", service, what, format!("stop its instances, and remove it from your policy file if it is there; or try it again with `qmesh canary readmit {service} VERSION`"))
        }
        _ => warning("canary", service, what, "`qmesh canary status` shows the figures"),
    }));
    found.extend(of_mesh(newest, policies().filter(|policy| policy.texts == newest.texts)));
    found
}

fn of_mesh<'a>(
    newest: &NodePolicy,
    policies: impl Iterator<Item = &'a NodePolicy>,
) -> impl Iterator<Item = Finding> {
    let conflicts = newest.conflicts.iter().map(|(number, by)| {
        let what = format!("policy {number} by {by} was applied concurrently with the one in force, so the restrictions of both apply");
        let advice = "`qmesh policy status` shows both files, and the command that replaces them";
        warning("policy_conflict", number.to_string(), what, advice)
    });
    let splits = newest.unmatched_splits.iter().map(|service| {
        let what =
            format!("the split of {service} names no version that runs, so other versions get its calls");
        warning("split", service, what, "correct the split: `qmesh services` shows the versions")
    });
    let unused: BTreeMap<_, _> = policies.flat_map(|policy| &policy.unused).collect();
    let unused = unused.into_iter().map(|(service, why)| {
        let advice =
            "start an instance, or see `qmesh policy status` for what to undrain, promote or readmit";
        warning("no_instance_in_use", service, format!("{service} has no instance in use: {why}"), advice)
            .error()
    });
    conflicts.chain(splits).chain(unused)
}
