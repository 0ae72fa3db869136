//! Findings about members: dead, rejected or unknown nodes, clock skew, and version differences.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, MeshReports, duration_ms, warning};
use crate::report::{About, NodeInfo, RefusedInfo};

/// Minimum clock skew that is reported.
const SKEW_MS_MIN: u64 = 1000;
/// Clock skew that is reported as an error. Certificate checks tolerate five minutes.
const SKEW_MS_ERROR: u64 = 60_000;
/// The rejection reason for a node's record when the directory is full.
const NO_ROOM: &str = "no_room_for_another_node";

/// Finds nodes that are in the directory but did not respond to the query.
pub(super) fn silent(mesh_reports: &MeshReports) -> Vec<Finding> {
    // A node that is shut out reaches none of the nodes that it still lists.
    let mut reports = mesh_reports.by_node.values().peekable();
    if reports.peek().is_some() && reports.all(|about| about.reason_shut_out().is_some()) {
        return Vec::new();
    }
    let finding = |(node, why): (&String, &String)| {
        let what = format!("{node} is in the directory, but does not answer: {why}");
        let advice = "check that its process runs, and that the node that was asked can reach it";
        warning("no_answer", node, what, advice).error()
    };
    mesh_reports.silent.iter().filter(|(node, _)| !mesh_reports.is_draining(node)).map(finding).collect()
}

/// Finds dead nodes that are not listed as live by any node.
pub(super) fn gone(mesh_reports: &MeshReports) -> Vec<Finding> {
    // `knows` lists the live nodes in each node's directory.
    let live: BTreeSet<_> = mesh_reports.by_node.values().flat_map(|about| &about.knows).collect();
    let mut dead: BTreeMap<&str, &NodeInfo> = BTreeMap::new();
    for about in mesh_reports.by_node.values().filter(|about| about.reason_shut_out().is_none()) {
        for node in about.gone.iter().filter(|node| !live.contains(&node.name)) {
            let known = dead.entry(&node.name).or_insert(node);
            if (node.incarnation, node.gone_ms) > (known.incarnation, known.gone_ms) {
                *known = node;
            }
        }
    }
    // Drop the nodes that any report lists as departed. A partitioned node may have missed that another node
    // left or was forgotten.
    for departure in mesh_reports.by_node.values().flat_map(|about| &about.departures) {
        if dead.get(&*departure.name).is_some_and(|node| node.incarnation <= departure.incarnation) {
            dead.remove(&*departure.name);
        }
    }
    let finding = |(name, node): (&str, &NodeInfo)| {
        let served = node.services.join(", ");
        let served = if served.is_empty() { served } else { format!("; it served {served}") };
        let since = duration_ms(node.gone_ms.unwrap_or_default());
        let what = format!("{name} stopped responding {since} ago and is not back{served}");
        let advice = format!(
            "check its process, its host and the network, and restart or replace it; \
                      if it is gone for good: `qmesh doctor --forget {name}`"
        );
        warning("gone", name, what, advice)
    };
    dead.into_iter().map(finding).collect()
}

/// Finds nodes that belong to a multi-host mesh but see no other host.
pub(super) fn alone(mesh_reports: &MeshReports) -> Vec<Finding> {
    let finding = |(node, about): (&String, &About)| {
        let time = duration_ms(about.alone_ms.filter(|_| about.reason_shut_out().is_none())?);
        let what = match &about.missing[..] {
            [] => format!("{node} has joined a mesh, but has been alone for {time}"),
            missing => format!("{node} has been alone for {time}, without {}", missing.join(", ")),
        };
        let advice = "check that another host runs a node and can be reached, or name one with --seed; \
                      if a node is gone for good: `qmesh doctor --forget NAME`";
        Some(warning("alone", node, what, advice).error())
    };
    mesh_reports.by_node.iter().filter_map(finding).collect()
}

/// Finds nodes that are excluded from the mesh for a known reason.
pub(super) fn shut_out(mesh_reports: &MeshReports) -> Vec<Finding> {
    let finding = |(node, about): (&String, &About)| {
        let what = format!("{node} is shut out: {}", about.reason_shut_out()?);
        let advice = "fix the reason: until then, the node neither calls nor serves other nodes";
        Some(warning("shut_out", node, what, advice).error())
    };
    mesh_reports.by_node.iter().filter_map(finding).collect()
}

/// Finds nodes that are rejected repeatedly, each with all nodes that reject it.
pub(super) fn refused(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut grouped: BTreeMap<&str, (BTreeSet<&str>, &RefusedInfo)> = BTreeMap::new();
    for (node, about) in &mesh_reports.by_node {
        for refused in &about.refused {
            grouped.entry(&refused.address).or_insert_with(|| (BTreeSet::new(), refused)).0.insert(node);
        }
    }
    let finding = |(address, (by, refused)): (&str, (BTreeSet<&str>, &RefusedInfo))| {
        let by: Vec<_> = by.into_iter().collect();
        let (by, name) = (by.join(", "), refused.peer.as_deref().unwrap_or("a node"));
        if refused.same_key {
            let what = format!(
                "two processes use the certificate of {name}: the one at {address} is refused by {by}, because the other one started later"
            );
            return warning("same_key", name, what, "issue a certificate for each: qmesh ca issue NAME")
                .error();
        }
        let what = format!("{name} at {address} has no session with {by}: {}", refused.why);
        let advice = "fix the reason on that node, for example its clock or its certificate; it keeps trying";
        warning("refused", address, what, advice)
    };
    grouped.into_iter().map(finding).collect()
}

pub(super) fn clocks(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut times: Vec<_> = mesh_reports.by_node.values().map(|about| about.unix_ms).collect();
    times.sort_unstable();
    let Some(median) = times.get(times.len().saturating_sub(1) / 2).copied() else { return Vec::new() };
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        let skew = about.unix_ms.abs_diff(median).saturating_sub(mesh_reports.took_ms);
        if skew < SKEW_MS_MIN {
            continue;
        }
        let direction = if about.unix_ms > median { "ahead of" } else { "behind" };
        let what =
            format!("the clock of {node} is {} {direction} the clocks of most nodes", duration_ms(skew));
        let advice = "set the clock, for example by NTP: certificates are checked against it, and events carry its time";
        let finding = warning("clock", node, what, advice);
        found.push(if skew >= SKEW_MS_ERROR { finding.error() } else { finding });
    }
    found
}

/// Finds nodes that are missing from some directories.
pub(super) fn directories(mesh_reports: &MeshReports) -> Vec<Finding> {
    let known: BTreeSet<_> = mesh_reports.by_node.values().flat_map(|about| &about.knows).collect();
    let mut found = Vec::new();
    for name in known {
        let unaware: Vec<_> =
            mesh_reports.by_node.values().filter(|about| !about.knows.contains(name)).collect();
        if !unaware.is_empty() && !mesh_reports.is_draining(name) {
            let by: Vec<_> = unaware.iter().map(|about| about.node.as_str()).collect();
            let what =
                format!("{name} is missing from the directory of {}; other nodes know it", by.join(", "));
            let advice = "if this lasts, the mesh is split: check sessions and seeds";
            found.push(warning("split", name, what, advice));
        }
    }
    found
}

pub(super) fn duplicate_names(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut ids: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for about in mesh_reports.by_node.values() {
        ids.entry(&about.node).or_default().insert(&about.id);
    }
    let duplicates = ids.into_iter().filter(|(_, ids)| ids.len() > 1);
    let finding = |(name, ids): (&str, BTreeSet<&str>)| {
        let what = format!("{} nodes have the name {name}", ids.len());
        warning("namesakes", name, what, "give each node a name of its own, with a certificate for that name")
    };
    duplicates.map(finding).collect()
}

/// Finds nodes of different series, such as 0.1 and 0.2, or with different protocols. A rolling upgrade within a series
/// is no fault.
pub(super) fn versions(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut grouped: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (node, about) in &mesh_reports.by_node {
        let series = Vec::from_iter(about.version.split('.').take(2)).join(".");
        let version_label = format!("{series} ({})", about.protocols.join(", "));
        grouped.entry(version_label).or_default().push(node);
    }
    if grouped.len() < 2 {
        return Vec::new();
    }
    let descriptions: Vec<_> =
        grouped.iter().map(|(version, nodes)| format!("{version}: {}", nodes.join(", "))).collect();
    let what = format!("nodes have different versions: {}", descriptions.join("; "));
    vec![warning(
        "versions",
        "versions",
        what,
        "upgrade all nodes to one version, unless an upgrade is in progress",
    )]
}

pub(super) fn rejections(mesh_reports: &MeshReports) -> Vec<Finding> {
    let rejecting = mesh_reports.by_node.iter().filter(|(_, about)| !about.rejected.is_empty());
    let finding = |(node, about): (&String, &About)| {
        let reasons = about.rejected.iter().map(|(reason, count)| format!("{count} times {reason}"));
        let reasons: Vec<_> = reasons.collect();
        let what = format!("{node} has rejected gossip of other nodes: {}", reasons.join(", "));
        // Do not blame the other nodes if this node's directory is full.
        let advice = if about.rejected.keys().all(|reason| reason == NO_ROOM) {
            "the mesh has as many nodes as gossip can hold (1,100): stop nodes that are not needed, or create a second mesh"
        } else {
            "`qmesh events --kind record_rejected` names the other node: it has another version, or sends false data"
        };
        warning("rejected", node, what, advice)
    };
    rejecting.map(finding).collect()
}
