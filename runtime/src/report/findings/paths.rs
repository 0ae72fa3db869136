//! Findings about the network: nodes and seeds that cannot be reached, and blocked paths.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, MeshReports, list, warning};
use crate::report::UnreachableInfo;

/// Maximum addresses listed in a finding.
const DIALLED_MAX: usize = 4;
/// The advice for two live nodes that cannot reach each other.
const NO_PATH: &str = "nothing comes back: check that the node runs, that UDP or TCP passes both ways, \
                       and which address it advertises; or start a node that both sides reach with --relay";

/// Finds live nodes that do not respond to pings. Skips a node if dialling it has also failed, because
/// [`unreachable()`] reports such a node together with the reason.
pub(super) fn unresponsive(mesh_reports: &MeshReports) -> Vec<Finding> {
    // For each unresponsive node, the nodes that pinged it. Nodes that are excluded from the mesh ("shut
    // out") have a finding of their own.
    let mut targets: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, about) in mesh_reports.by_node.iter().filter(|(_, about)| about.reason_shut_out().is_none()) {
        for peer in &about.unresponsive {
            if about.unreachable.iter().all(|dial_failure| dial_failure.peer.as_ref() != Some(peer)) {
                targets.entry(peer).or_default().push(node);
            }
        }
    }
    let finding = |(peer, by): (&str, Vec<&str>)| {
        let what = format!("there is no working path between {peer} and {}", list(by));
        warning("no_path", peer, what, NO_PATH)
    };
    targets.into_iter().map(finding).collect()
}

/// Whether a dial fails only because of a graceful restart: the target node is draining, has just left, or is
/// back but has not been redialled.
fn is_restarting(mesh_reports: &MeshReports, target: &UnreachableInfo) -> bool {
    if let Some(peer) = &target.peer {
        return mesh_reports.is_draining(peer);
    }
    let departures = mesh_reports.by_node.values().flat_map(|about| &about.departures);
    let mut addresses = departures.flat_map(|departure| &departure.addresses);
    !target.refused && addresses.any(|address| target.addresses.contains(address))
}

/// Finds unreachable nodes and seeds, each with all nodes that dialled it.
pub(super) fn unreachable(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut targets: BTreeMap<String, (BTreeSet<&str>, &UnreachableInfo)> = BTreeMap::new();
    for (node, about) in &mesh_reports.by_node {
        if about.reason_shut_out().is_some() {
            continue;
        }
        let unreachable: Vec<_> = about
            .unreachable
            .iter()
            .filter(|dial_failure| !is_restarting(mesh_reports, dial_failure))
            .collect();
        let all_silent =
            !unreachable.is_empty() && unreachable.iter().all(|dial_failure| dial_failure.silent);
        if about.sessions.is_empty() && all_silent {
            let dialled = unreachable.iter().flat_map(|dial_failure| &dial_failure.addresses);
            let dialled: Vec<_> = dialled.take(DIALLED_MAX).map(String::as_str).collect();
            let what = format!(
                "{node} has no session, and nothing answers at {}: no node runs there, or the network is blocked",
                dialled.join(", ")
            );
            let advice = format!(
                "check first that a node runs there, then that UDP or TCP passes both ways; {node} listens on {}",
                about.addresses.join(", ")
            );
            found.push(warning("udp_blocked", node, what, advice).error());
            continue;
        }
        for dial_failure in unreachable {
            let target = dial_failure
                .peer
                .clone()
                .unwrap_or_else(|| format!("the seed {}", dial_failure.addresses.join(", ")));
            let by = targets.entry(target).or_insert_with(|| (BTreeSet::new(), dial_failure));
            by.0.insert(node);
            // Prefer a refusal at one address to a timeout at another, because a refusal is more informative.
            if by.1.silent {
                by.1 = dial_failure;
            }
        }
    }
    for (target, (by, UnreachableInfo { peer, why, silent, refused, .. })) in targets {
        let by: Vec<_> = by.into_iter().collect();
        let what = format!("{target} cannot be reached from {}: {why}", by.join(", "));
        let advice = if *silent && peer.is_some() {
            NO_PATH
        } else if *silent {
            "nothing comes back: check that the seed runs, that UDP passes to that address, and which \
             address the seed advertises"
        } else if *refused {
            "a node answers there: fix the reason above, for example a certificate or a version; a host \
             that is new to the mesh needs `qmesh join`"
        } else {
            "fix the reason above, for example the name or address of the seed"
        };
        found.push(warning("unreachable", target, what, advice));
    }
    found
}

/// Finds sessions that exist on only one side.
pub(super) fn one_way(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    // Nodes that share a name are listed with their ids. A session has only the name, so it cannot be matched.
    for (node, about) in mesh_reports.by_node.iter().filter(|(node, about)| **node == about.node) {
        for session in &about.sessions {
            let Some(peer) = mesh_reports.by_node.get(&session.peer) else { continue };
            if peer.sessions.iter().all(|peer_session| peer_session.peer != *node) {
                let (about, other) = (format!("{node} {}", session.peer), &session.peer);
                let what = format!("{node} has a session with {other}, but {other} has none with {node}");
                let advice = "packets pass only one way: check the firewalls and routes between the two";
                found.push(warning("one_way", about, what, advice));
            }
        }
    }
    found
}

/// Finds sessions that use a worse path than both nodes offer.
pub(super) fn blocked_paths(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        // Skip relayed sessions, which are intended: an operator started the relay for nodes without a direct
        // path.
        for session in about.sessions.iter().filter(|session| session.path != "relay") {
            // Skip Unix sockets, because nodes of different users cannot share one.
            for (path, why) in session.blocked.iter().filter(|(path, _)| *path != "unix") {
                let (about, peer) = (format!("{node} {}", session.peer), &session.peer);
                let what =
                    format!("{node} talks to {peer} over {}, as {path} does not work: {why}", session.path);
                let advice = match path.as_str() {
                    "quic" => {
                        "calls work, but one lost packet delays all of them: to use QUIC, provide a route to that \
                         address, and let UDP pass both ways"
                    }
                    _ => "fix the reason above, and the session moves by itself",
                };
                found.push(warning("blocked_path", about, what, advice));
            }
        }
    }
    found
}
