//! Finds what is wrong from the reports of all nodes. Pure: no clock, no network.

mod certificates;
mod mailboxes;
mod revocations;

use std::collections::{BTreeMap, BTreeSet};

use qmesh::{About, NodeInfo, RefusedInfo, ServiceLoad, Severity, UnreachableInfo, UnsavedEntities};
use qmesh_services::mailbox::NodeReport;
use serde::Serialize;

use self::certificates::{certificates, issuers};
use crate::{health, parse::names, text::duration_ms};

/// The reports of all nodes.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) abouts: BTreeMap<String, About>,
    /// The nodes that gave no answer, and why.
    pub(super) silent: BTreeMap<String, String>,
    /// How long it took to collect the reports. Clocks may seem to differ by as much.
    pub(super) took_ms: u64,
    /// The reports of the nodes that serve mailboxes.
    pub(super) mailboxes: Vec<NodeReport>,
}

impl Seen {
    /// Counts only the rejected records that came after the `earlier` reports.
    pub(super) fn since(mut self, earlier: &Self) -> Self {
        for (node, about) in &mut self.abouts {
            let Some(before) = earlier.abouts.get(node) else { continue };
            about.rejected.retain(|reason, count| {
                *count = count.saturating_sub(before.rejected.get(reason).copied().unwrap_or(0));
                *count > 0
            });
        }
        self
    }
}

/// A finding: something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// Its kind, for programs.
    pub(super) kind: &'static str,
    /// The node, service or address that it is about.
    pub(super) about: String,
    /// What was seen.
    pub(super) what: String,
    /// What to do.
    pub(super) advice: String,
}

/// Clocks that differ by less are normal.
const SKEW_MS_MIN: u64 = 1000;
/// From here on the difference is an error: certificates tolerate five minutes.
const SKEW_MS_BAD: u64 = 60_000;
/// A queue is nearly full from this percentage on.
const QUEUE_FULL: u64 = 80;
/// How many addresses a finding names.
const DIALLED_MAX: usize = 4;
/// The reason for rejecting a record of a node for which the directory has no room.
const NO_ROOM: &str = "no_room_for_another_node";
/// A call should not wait for longer.
const OLDEST_MS: u64 = 1000;

/// Finds all that is wrong, errors first.
pub(super) fn find(seen: &Seen) -> Vec<Finding> {
    let parts: [fn(&Seen) -> Vec<Finding>; 19] = [
        silent,
        gone,
        shut_out,
        refused,
        clocks,
        unreachable,
        one_way,
        blocked_paths,
        directories,
        namesakes,
        certificates,
        issuers,
        revocations::find,
        versions,
        services,
        unsaved,
        mailboxes::find,
        unserved,
        rejections,
    ];
    let mut found: Vec<_> = parts.iter().flat_map(|part| part(seen)).collect();
    found.sort_by_key(|finding| finding.severity != Severity::Error);
    found
}

/// Keeps the findings of the second look that the first look had as well.
pub(super) fn lasting(first: &[Finding], second: Vec<Finding>) -> Vec<Finding> {
    // A node that was just killed gives no answer at first, and counts as gone at the second look.
    let is_dead = |finding: &Finding| matches!(finding.kind, "no_answer" | "gone");
    let same = |one: &Finding, other: &Finding| {
        one.about == other.about && (one.kind == other.kind || (is_dead(one) && is_dead(other)))
    };
    second.into_iter().filter(|later| first.iter().any(|earlier| same(earlier, later))).collect()
}

fn warning(
    kind: &'static str,
    about: impl Into<String>,
    what: impl Into<String>,
    advice: impl Into<String>,
) -> Finding {
    let severity = Severity::Warning;
    Finding { severity, kind, about: about.into(), what: what.into(), advice: advice.into() }
}

fn silent(seen: &Seen) -> Vec<Finding> {
    let finding = |(node, why): (&String, &String)| {
        let what = format!("{node} is in the directory, but does not answer: {why}");
        let advice = "check that its process runs, and that the node that was asked can reach it";
        warning("no_answer", node, what, advice).error()
    };
    seen.silent.iter().map(finding).collect()
}

/// Nodes that fell silent, and that no other node has heard of since.
fn gone(seen: &Seen) -> Vec<Finding> {
    let living: BTreeSet<_> = seen.abouts.values().flat_map(|about| &about.knows).collect();
    let mut missed: BTreeMap<&str, &NodeInfo> = BTreeMap::new();
    for about in seen.abouts.values().filter(|about| health::reason_shut_out(about).is_none()) {
        for node in about.gone.iter().filter(|node| !living.contains(&node.name)) {
            let known = missed.entry(&node.name).or_insert(node);
            if node.gone_ms > known.gone_ms {
                *known = node;
            }
        }
    }
    let finding = |(name, node): (&str, &NodeInfo)| {
        let served = node.services.join(", ");
        let served = if served.is_empty() { served } else { format!("; it served {served}") };
        let since = duration_ms(node.gone_ms.unwrap_or_default());
        let what = format!("{name} fell silent {since} ago and is not back{served}");
        let advice = "check whether its process or host has ended, and restart it; \
                      if you stopped it on purpose, ignore this: the warning ends after 20 s";
        warning("gone", name, what, advice)
    };
    missed.into_iter().map(finding).collect()
}

/// Nodes that are shut out of the mesh, and know why.
fn shut_out(seen: &Seen) -> Vec<Finding> {
    let finding = |(node, about): (&String, &About)| {
        let what = format!("{node} is shut out: {}", health::reason_shut_out(about)?);
        let advice = "fix the reason: until then, the node neither calls nor serves other nodes";
        Some(warning("shut_out", node, what, advice).error())
    };
    seen.abouts.iter().filter_map(finding).collect()
}

/// Nodes that are refused again and again, each with all nodes that refuse it.
fn refused(seen: &Seen) -> Vec<Finding> {
    let mut all: BTreeMap<&str, (BTreeSet<&str>, &RefusedInfo)> = BTreeMap::new();
    for (node, about) in &seen.abouts {
        for refused in &about.refused {
            all.entry(&refused.address).or_insert_with(|| (BTreeSet::new(), refused)).0.insert(node);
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
    all.into_iter().map(finding).collect()
}

fn clocks(seen: &Seen) -> Vec<Finding> {
    let mut times: Vec<_> = seen.abouts.values().map(|about| about.unix_ms).collect();
    times.sort_unstable();
    let Some(usual) = times.get(times.len().saturating_sub(1) / 2).copied() else { return Vec::new() };
    let mut found = Vec::new();
    for (node, about) in &seen.abouts {
        let skew = about.unix_ms.abs_diff(usual).saturating_sub(seen.took_ms);
        if skew < SKEW_MS_MIN {
            continue;
        }
        let which = if about.unix_ms > usual { "ahead of" } else { "behind" };
        let what = format!("the clock of {node} is {} {which} the clocks of most nodes", duration_ms(skew));
        let advice = "set the clock, for example by NTP: certificates are checked against it, and events carry its time";
        let finding = warning("clock", node, what, advice);
        found.push(if skew >= SKEW_MS_BAD { finding.error() } else { finding });
    }
    found
}

/// Nodes and seeds that cannot be reached, each with all nodes that tried.
fn unreachable(seen: &Seen) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut targets: BTreeMap<String, (BTreeSet<&str>, &UnreachableInfo)> = BTreeMap::new();
    for (node, about) in &seen.abouts {
        if health::reason_shut_out(about).is_some() {
            continue;
        }
        let all_silent = !about.unreachable.is_empty() && about.unreachable.iter().all(|one| one.silent);
        if about.sessions.is_empty() && all_silent {
            let dialled = about.unreachable.iter().flat_map(|one| &one.addresses);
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
        for one in &about.unreachable {
            let target = one.peer.clone().unwrap_or_else(|| format!("the seed {}", one.addresses.join(", ")));
            let by = targets.entry(target).or_insert_with(|| (BTreeSet::new(), one));
            by.0.insert(node);
            // A refusal at one address says more than silence at another.
            if by.1.silent {
                by.1 = one;
            }
        }
    }
    for (target, (by, UnreachableInfo { why, silent, refused, .. })) in targets {
        let by: Vec<_> = by.into_iter().collect();
        let what = format!("{target} cannot be reached from {}: {why}", by.join(", "));
        let advice = if *silent {
            "nothing comes back: check that it runs, that UDP passes to that address, and what it advertises"
        } else if refused.unwrap_or(true) {
            "a node answers there: fix the reason above, for example a certificate or a version"
        } else {
            "fix the reason above, for example the name or address of the seed"
        };
        found.push(warning("unreachable", target, what, advice));
    }
    found
}

/// Sessions that only one side has.
fn one_way(seen: &Seen) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &seen.abouts {
        for session in &about.sessions {
            let Some(peer) = seen.abouts.get(&session.peer) else { continue };
            if peer.sessions.iter().all(|back| back.peer != *node) {
                let (about, other) = (format!("{node} {}", session.peer), &session.peer);
                let what = format!("{node} has a session with {other}, but {other} has none with {node}");
                let advice = "packets pass only one way: check the firewalls and routes between the two";
                found.push(warning("one_way", about, what, advice));
            }
        }
    }
    found
}

/// Sessions that take a worse path than the two nodes offer.
fn blocked_paths(seen: &Seen) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &seen.abouts {
        for session in &about.sessions {
            // Nodes of different users have no Unix socket in common, which is as it should be.
            for (path, why) in session.blocked.iter().filter(|(path, _)| *path != "unix") {
                let (about, peer) = (format!("{node} {}", session.peer), &session.peer);
                let what =
                    format!("{node} talks to {peer} over {}, as {path} does not work: {why}", session.path);
                let advice = match path.as_str() {
                    "quic" => "let UDP pass both ways between the two, which is faster",
                    _ => "fix the reason above, and the session moves by itself",
                };
                found.push(warning("blocked_path", about, what, advice));
            }
        }
    }
    found
}

/// Nodes that some nodes know and others do not.
fn directories(seen: &Seen) -> Vec<Finding> {
    let known: BTreeSet<_> = seen.abouts.values().flat_map(|about| &about.knows).collect();
    let mut found = Vec::new();
    for name in known {
        let not_by: Vec<_> = seen.abouts.values().filter(|about| !about.knows.contains(name)).collect();
        if !not_by.is_empty() {
            let by: Vec<_> = not_by.iter().map(|about| about.node.as_str()).collect();
            let what =
                format!("{name} is missing in the directory of {}; other nodes know it", by.join(", "));
            let advice = "if this lasts, the mesh is split: check sessions and seeds";
            found.push(warning("split", name, what, advice));
        }
    }
    found
}

fn namesakes(seen: &Seen) -> Vec<Finding> {
    let mut ids: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for about in seen.abouts.values() {
        ids.entry(&about.node).or_default().insert(&about.id);
    }
    let twice = ids.into_iter().filter(|(_, ids)| ids.len() > 1);
    let finding = |(name, ids): (&str, BTreeSet<&str>)| {
        let what = format!("{} nodes have the name {name}", ids.len());
        warning("namesakes", name, what, "give each node a name of its own, with a certificate for that name")
    };
    twice.map(finding).collect()
}

fn versions(seen: &Seen) -> Vec<Finding> {
    let mut all: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (node, about) in &seen.abouts {
        let speaks = format!("{} ({})", about.version, about.protocols.join(", "));
        all.entry(speaks).or_default().push(node);
    }
    if all.len() < 2 {
        return Vec::new();
    }
    let each: Vec<_> =
        all.iter().map(|(version, nodes)| format!("{version}: {}", nodes.join(", "))).collect();
    let what = format!("nodes have different versions: {}", each.join("; "));
    vec![warning(
        "versions",
        "versions",
        what,
        "upgrade all nodes to one version, unless an upgrade is under way",
    )]
}

fn services(seen: &Seen) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &seen.abouts {
        for (service, why) in &about.given_up {
            let what = format!("{service} on {node} failed too often and was given up: {why}");
            let advice =
                "fix the cause, then restart the node; `qmesh events --service NAME` shows the failures";
            found.push(warning("given_up", format!("{service} on {node}"), what, advice).error());
        }
        for queue in &about.queues {
            let (service, depth, capacity) = (&queue.service, queue.depth, queue.capacity);
            let is_old = depth > 0 && queue.oldest_ms >= OLDEST_MS;
            if depth.saturating_mul(100) < capacity.saturating_mul(QUEUE_FULL) && !is_old {
                continue;
            }
            let what = format!(
                "the queue of {service} on {node} has {depth} of {capacity} calls, the oldest has waited for {}",
                duration_ms(queue.oldest_ms)
            );
            let finding = warning("queue", format!("{service} on {node}"), what, advice_if_busy(queue));
            found.push(if depth >= capacity { finding.error() } else { finding });
        }
    }
    found
}

/// What to do about a busy service.
fn advice_if_busy(queue: &ServiceLoad) -> String {
    match &queue.running {
        Some(method) if queue.running_ms >= OLDEST_MS => format!(
            "all calls wait for `{method}`, which takes `&mut self` and has run for {}: `qmesh top` shows what it waits for; \
             services that call each other in a circle wait for ever, even on different nodes",
            duration_ms(queue.running_ms)
        ),
        _ => "it gets more calls than it can handle: serve it on more nodes, or find out what its handlers wait for"
            .to_owned(),
    }
}

/// Entities whose state is in memory alone, since it could not be saved.
fn unsaved(seen: &Seen) -> Vec<Finding> {
    let all = seen.abouts.iter().flat_map(|(node, about)| about.unsaved.iter().map(move |one| (node, one)));
    let finding = |(node, (service, unsaved)): (&String, (&String, &UnsavedEntities))| {
        let entities = if unsaved.count == 1 { "entity" } else { "entities" };
        let what = format!(
            "{} {entities} of {service} on {node} could not be saved: {}",
            unsaved.count, unsaved.why
        );
        let advice = "mend the store where they save their state: they keep it and try again, \
                      but it is lost if the node ends, or after 5 min if another node needs them";
        warning("unsaved", format!("{service} on {node}"), what, advice)
    };
    all.map(finding).collect()
}

/// Services that are called, but that no node serves.
fn unserved(seen: &Seen) -> Vec<Finding> {
    let mut callers: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (node, about) in &seen.abouts {
        for service in &about.unserved {
            callers.entry(service).or_default().extend(callers_on(node, service, about));
        }
    }
    let served = seen.abouts.values().flat_map(|about| &about.queues);
    let served: BTreeSet<_> = served.map(|queue| queue.service.as_str()).collect();
    let finding = |(service, callers): (&str, Vec<String>)| {
        let calls = if callers.len() == 1 { "calls" } else { "call" };
        let meant = names::did_you_mean(names::find(service, served.iter().copied()));
        let what = format!("{} {calls} {service}, which no node serves{meant}", callers.join(", "));
        let advice = format!(
            "start a node that serves {service}: until then, each call of {service} waits until its timeout"
        );
        warning("unserved", service, what, advice)
    };
    callers.into_iter().map(finding).collect()
}

/// Who called a service on this node: its services, or else the program itself.
fn callers_on(node: &str, service: &str, about: &About) -> Vec<String> {
    let callers = about.unserved_callers.get(service).filter(|callers| !callers.is_empty());
    callers.map_or_else(
        || vec![node.to_owned()],
        |callers| callers.iter().map(|caller| format!("{caller} on {node}")).collect(),
    )
}

fn rejections(seen: &Seen) -> Vec<Finding> {
    let rejecting = seen.abouts.iter().filter(|(_, about)| !about.rejected.is_empty());
    let finding = |(node, about): (&String, &About)| {
        let reasons = about.rejected.iter().map(|(reason, count)| format!("{count} times {reason}"));
        let reasons: Vec<_> = reasons.collect();
        let what = format!("{node} has rejected gossip of other nodes: {}", reasons.join(", "));
        // A full directory is no fault of the other nodes.
        let advice = if about.rejected.keys().all(|reason| reason == NO_ROOM) {
            "the mesh has as many nodes as gossip can hold (1,100): end nodes that are not needed, or make a second mesh"
        } else {
            "`qmesh events --kind record_rejected` names the other node: it has another version, or sends false data"
        };
        warning("rejected", node, what, advice)
    };
    rejecting.map(finding).collect()
}

// === impl Finding ===

impl Finding {
    fn error(mut self) -> Self {
        self.severity = Severity::Error;
        self
    }
}

#[cfg(test)]
mod tests;
