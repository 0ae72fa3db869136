//! Answers queries about the traffic policy: its state on this node, and in the mesh.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    client::balance::Placement,
    control::{canaries, query::Answer},
    node::{NodeInner, known_policy::Rejection},
    policy::in_force::InForce,
    report::policy::{CanaryState, CanaryStatus, DrainedLoad, NodePolicy, NodeStatus, PolicyStatus},
    service::Endpoint,
    time::duration::millis,
};

pub(crate) const TOO_OLD: &str = "its version of qmesh does not support policies: upgrade it";

/// Handles `Query::SetPolicy`.
pub(super) fn set(node: &NodeInner, policy: &str, replaces: u64) -> Answer {
    match node.submit_policy(policy, replaces) {
        Ok(()) => Answer::Accepted(true),
        Err(Rejection::Conflict) => Answer::Accepted(false),
        Err(rejection) => Answer::Failed(Failure::not_executed(Reason::Refused, rejection.to_string())),
    }
}

/// Which policy this node has, and what `doctor` should know about it.
pub(super) fn of_node(node: &NodeInner) -> NodePolicy {
    let in_force = node.policy();
    let needs_attention = |it: &CanaryStatus| matches!(it.state, CanaryState::Waiting | CanaryState::Aborted);
    let canaries = canaries::statuses(node, &in_force).filter(needs_attention).map(|it| {
        let CanaryStatus { service, version, state, why, .. } = it;
        let what = format!("the canary {version} of {service} is {state}: {why}");
        (service, (state, what))
    });
    let faults = in_force.faults().map(|(fault, _)| fault.scope.line).collect();
    NodePolicy { faults, canaries: canaries.collect(), ..node.known_policy() }
}

/// Handles `Query::PolicyOfNode`.
pub(super) fn node_status(node: &NodeInner) -> NodeStatus {
    let in_force = node.policy();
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
    let judged = canaries::statuses(node, &in_force).filter(|it| it.judge.as_deref() == Some(node.name()));
    NodeStatus { policy: node.known_policy(), busy, judged: judged.collect() }
}

/// Combines all nodes' answers to `Query::PolicyOfNode`.
pub(crate) fn status(node: &NodeInner, answers: BTreeMap<String, Answer>) -> PolicyStatus {
    let (in_force, now) = (node.policy(), Instant::now());
    let stamp = |answer: &Answer| match answer {
        Answer::PolicyOfNode(status) => Some((status.policy.number, status.policy.digest)),
        _ => None,
    };
    let newest = answers.values().filter_map(stamp).max().unwrap_or_default();
    let faults = in_force.faults().map(|(fault, end)| (fault.scope.line.to_string(), millis(end - now)));
    let mut status = PolicyStatus {
        number: newest.0,
        source: in_force.policy.source.clone(),
        unix_ms: in_force.unix_ms,
        undo_steps: in_force.undo_steps,
        faults: faults.collect::<BTreeMap<_, _>>(),
        drained: in_force.drained.iter().cloned().collect(),
        canaries: canaries::statuses(node, &in_force).collect(),
        absent: node.dead_nodes().into_iter().map(|dead| dead.node.name).collect(),
        in_use: in_use(node, &in_force),
        ..PolicyStatus::default()
    };
    status.absent.sort();
    for (name, answer) in answers {
        match answer {
            Answer::PolicyOfNode(own) => add_node(&mut status, name, *own, newest),
            Answer::Failed(failure) if failure.reason() != Reason::Incompatible => {
                status.lagging.insert(name, failure.detail().to_owned());
            }
            _ => drop(status.too_old.insert(name, TOO_OLD.to_owned())),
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

fn add_node(status: &mut PolicyStatus, name: String, own: NodeStatus, newest: (u64, u64)) {
    match own.policy.problem(newest) {
        None => status.in_force.push(name),
        Some(why) if own.policy.unreadable.is_some() => drop(status.too_old.insert(name, why)),
        Some(why) => drop(status.lagging.insert(name, why)),
    }
    status.busy.extend(own.busy);
    for judged in own.judged.into_iter().filter(|_| (own.policy.number, own.policy.digest) == newest) {
        // Of several judges, show the one that has come furthest, or has seen the most.
        let rank = |it: &CanaryStatus| {
            let ended = Some(it.state).filter(|state| *state > CanaryState::Waiting);
            (ended, it.percent, it.judge.is_some(), it.stable.calls, it.samples.len())
        };
        let shown = status.canaries.iter_mut().find(|it| it.service == judged.service);
        if let Some(shown) = shown.filter(|shown| rank(shown) <= rank(&judged)) {
            *shown = judged;
        }
    }
}
