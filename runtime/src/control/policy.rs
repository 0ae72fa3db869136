//! Answers queries about the traffic policy: its state on this node, and in the mesh.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    client::balance::Placement,
    control::{canaries, query::Answer, versions},
    durable::StoreRecord,
    node::NodeInner,
    policy::{
        edit::{Instance, MeshView},
        entry::Entry,
        in_force::InForce,
        state::{PolicySnapshot, Rejection, Transfer},
    },
    report::policy::{
        CanaryState, CanaryStatus, ChangeRecord, ConflictingFile, DrainedLoad, NodePolicy, NodeStatus,
        PolicyStatus,
    },
    service::Endpoint,
    time::duration::millis,
};

/// Maximum changes that `qmesh policy status` lists.
const LISTED_CHANGES_MAX: usize = 16;

/// Handles a client's `Query::Policy`.
pub(super) fn for_author(node: &NodeInner, texts: u64) -> Answer {
    let snapshot = node.snapshot();
    let instances = snapshot.service_names().flat_map(|service| {
        snapshot.endpoints(service).iter().filter_map(move |record| {
            let version = record.service(service)?.version.clone();
            Some(Instance { node: record.name.clone(), service: service.to_owned(), version })
        })
    });
    let dead = node.dead_nodes();
    let knows_all = node.unresponsive_peers().iter().all(|name| dead.iter().any(|it| it.node.name == *name));
    let missing = knows_all.then(|| dead.into_iter().flat_map(|it| it.node.services).collect());
    let mesh = MeshView { instances: instances.collect(), missing, requires_policy: node.requires_policy() };
    Answer::Policy(Transfer { mesh, ..node.policy_state().transfer(texts) })
}

/// Handles `Query::SetPolicy`.
pub(super) fn set(node: &NodeInner, policy: &str, texts: u64) -> Answer {
    match node.policy_state().submit(node, policy, texts) {
        Ok(()) => Answer::Accepted(true),
        Err(Rejection::Conflict) => Answer::Accepted(false),
        Err(rejection) => Answer::Failed(Failure::not_executed(Reason::Refused, rejection.to_string())),
    }
}

/// Which policy this node has, and what `doctor` should know about it.
pub(super) fn of_node(node: &NodeInner) -> NodePolicy {
    let PolicySnapshot { report, in_force } = node.policy_state().snapshot();
    let snapshot = node.snapshot();
    let needs_attention = |it: &CanaryStatus| match it.state {
        CanaryState::Aborted => in_force.policy.sets_share(&it.service, &it.version),
        state => state == CanaryState::Waiting,
    };
    let excluded = versions::excluded(&snapshot, &in_force).filter(|it| !it.instances.is_empty());
    let excluded = excluded.map(|it| (it.service.clone(), (CanaryState::Aborted, it.to_string())));
    let canaries = canaries::statuses(node, &in_force).filter(needs_attention).map(|it| {
        let CanaryStatus { service, version, state, why, .. } = it;
        let what = format!("the canary {version} of {service} is {state}: {why}");
        (service, (state, what))
    });
    let faults = in_force.faults().map(|(fault, _)| fault.scope.line).collect();
    NodePolicy {
        faults,
        canaries: excluded.chain(canaries).collect(),
        conflicts: conflicts(&in_force).map(|it| (it.number, it.by)).collect(),
        unused: versions::unused(node, &in_force),
        unmatched_splits: versions::unmatched_splits(&snapshot, &in_force),
        ..report
    }
}

fn conflicts(in_force: &InForce) -> impl Iterator<Item = ConflictingFile> {
    in_force.conflicts.iter().filter_map(|(number, policy)| {
        let (entry, _) = in_force.entries.files().skip(1).find(|(entry, _)| entry.number == *number)?;
        Some(ConflictingFile { number: *number, by: entry.by.clone(), source: policy.source.clone() })
    })
}

/// Handles `Query::PolicyOfNode`.
pub(super) fn node_status(node: &NodeInner) -> NodeStatus {
    let PolicySnapshot { report, in_force } = node.policy_state().snapshot();
    status_under(node, report, &in_force)
}

fn status_under(node: &NodeInner, policy: NodePolicy, in_force: &InForce) -> NodeStatus {
    let load = |endpoint: &Arc<Endpoint>| DrainedLoad {
        node: node.name().to_owned(),
        service: endpoint.name().to_owned(),
        calls: endpoint.depth(),
        streams: if endpoint.hand_over.is_some() { 0 } else { node.drain().streams_of(endpoint.name()) },
        hand_over: endpoint.hand_over.as_ref().and_then(|it| it.remaining()).map(crate::events::why),
        entities: endpoint.entities().map_or(0, |activations| activations.entities()),
    };
    let endpoints = node.endpoints();
    let drained = endpoints.iter().filter(|endpoint| in_force.is_drained(node.name(), endpoint.name()));
    let is_busy = |it: &DrainedLoad| it.calls + it.streams + it.entities > 0 || it.hand_over.is_some();
    let busy = drained.map(load).filter(is_busy).collect();
    let judged = canaries::statuses(node, in_force).filter(|it| it.judge.as_deref() == Some(node.name()));
    let folder = node.folder().filter(|_| in_force.drained.iter().any(|it| it.node == node.name()));
    let store_records = folder.map(StoreRecord::files_in).unwrap_or_default();
    NodeStatus { policy, busy, store_records, judged: judged.collect() }
}

/// Combines all nodes' answers to `Query::PolicyOfNode`.
pub(crate) fn status(node: &NodeInner, mut answers: BTreeMap<String, Answer>) -> PolicyStatus {
    let PolicySnapshot { report, in_force } = node.policy_state().snapshot();
    let now = Instant::now();
    // The policy may have changed while the peers responded.
    if let Some(Answer::PolicyOfNode(own)) = answers.get_mut(node.name()) {
        **own = status_under(node, report, &in_force);
    }
    let policies = answers.values().filter_map(|answer| match answer {
        Answer::PolicyOfNode(status) => Some(&status.policy),
        _ => None,
    });
    let newest = &NodePolicy::newest(policies);
    let record = |it: &Entry| ChangeRecord { number: it.number, by: it.by.clone(), what: it.to_string() };
    let faults = in_force.faults().map(|(fault, end)| (fault.scope.line.to_string(), millis(end - now)));
    let mut status = PolicyStatus {
        number: newest.latest(),
        source: in_force.policy.source.clone(),
        unix_ms: in_force.unix_ms,
        undo_steps: in_force.undo_steps,
        faults: faults.collect::<BTreeMap<_, _>>(),
        drained: in_force.drained.iter().cloned().collect(),
        canaries: canaries::statuses(node, &in_force).collect(),
        absent: node.dead_nodes().into_iter().map(|dead| dead.node.name).collect(),
        in_use: in_use(node, &in_force),
        applied: in_force.entries.files().next().map(|(entry, _)| record(entry)),
        changes: in_force.entries.iter().take(LISTED_CHANGES_MAX).map(|it| record(it)).collect(),
        conflicts: conflicts(&in_force).collect(),
        excluded: versions::excluded(&node.snapshot(), &in_force).collect(),
        ..PolicyStatus::default()
    };
    // A node that has started during a partition has seen no deaths.
    status
        .absent
        .extend(node.missing_peers().into_iter().flatten().filter(|name| !answers.contains_key(name)));
    status.absent.sort();
    status.absent.dedup();
    for (name, answer) in answers {
        match answer {
            Answer::PolicyOfNode(own) => add_node(&mut status, name, *own, newest),
            Answer::Failed(failure) => drop(status.lagging.insert(name, failure.detail().to_owned())),
            Answer::Unknown(why) => drop(status.lagging.insert(name, why)),
            _ => drop(status.lagging.insert(name, "it sent an unexpected response".to_owned())),
        }
    }
    status
}

fn in_use(node: &NodeInner, in_force: &InForce) -> BTreeMap<String, Vec<String>> {
    let mut in_use = BTreeMap::<_, Vec<_>>::new();
    for record in node.snapshot().nodes() {
        for service in record.services.iter().filter(|it| Placement::is_in_use(in_force, record, &it.name)) {
            in_use.entry(service.name.clone()).or_default().push(record.name.clone());
        }
    }
    in_use
}

fn add_node(status: &mut PolicyStatus, name: String, own: NodeStatus, newest: &NodePolicy) {
    let is_current = (own.policy.latest(), own.policy.digest) == (newest.latest(), newest.digest)
        && own.policy.unreadable.is_none();
    if !own.store_records.is_empty() {
        status.store_records.insert(name.clone(), own.store_records);
    }
    match own.policy.problem(newest) {
        None => status.in_force.push(name),
        Some(why) if own.policy.unreadable.is_some() => drop(status.too_old.insert(name, why)),
        Some(why) => drop(status.lagging.insert(name, why)),
    }
    status.busy.extend(own.busy);
    for judged in own.judged.into_iter().filter(|_| is_current) {
        // Of several judges, show the one that has come furthest, or has seen the most.
        let rank = |it: &CanaryStatus| {
            let ended = Some(it.state).filter(|state| *state > CanaryState::Waiting);
            (ended, it.percent, it.judge.is_some(), it.stable.calls, it.samples.len())
        };
        let shown = status
            .canaries
            .iter_mut()
            .find(|it| (&it.service, &it.version) == (&judged.service, &judged.version));
        if let Some(shown) = shown.filter(|shown| rank(shown) <= rank(&judged)) {
            *shown = judged;
        }
    }
}
