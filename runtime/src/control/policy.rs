//! Changes the traffic policy, reviews one, and reports its state in the mesh.

use std::{collections::BTreeMap, sync::Arc};

use qmesh_transport::{Authority, PolicySignatureError};
use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    client::Placement,
    control::{
        canaries,
        diagnosis::Source,
        query::{Answer, Query},
        questions::{self, QUERY_TIMEOUT},
    },
    node::{
        NodeInner,
        policy::{ORPHANED, Rejection, Transfer},
    },
    policy::{
        Change, ChangeError, Policy, Remark,
        canary::Progress,
        document::{Document, Revision},
        in_force::InForce,
        review::Inventory,
    },
    report::policy::{CanaryState, CanaryStatus, Drained, DrainedLoad, NodePolicy, NodeStatus, PolicyStatus},
    service::Endpoint,
    time::duration::millis,
    wire::link::Link,
};

/// Maximum attempts to change the policy while others change it too.
const CHANGE_ATTEMPTS_MAX: usize = 8;
pub(crate) const TOO_OLD: &str = "its version of qmesh does not support policies: upgrade it";

/// Signs a change and submits it to a node. Returns the new policy's number, or `None` if nothing has changed.
pub(crate) async fn change<S: Source<Error: ToString>>(
    source: &mut S,
    authority: &Authority,
    change: &Change,
    now_ms: u64,
) -> Result<Option<u64>, ChangeError> {
    let mut ask =
        async |query| source.ask_node(query).await.map_err(|error| ChangeError::Refused(error.to_string()));
    for _ in 0..CHANGE_ATTEMPTS_MAX {
        let Answer::Policy(Transfer { number, digest, policy, is_orphaned, verdicts }) =
            ask(Query::Policy { known: 0 }).await?
        else {
            return Err(ChangeError::Refused(format!("the node cannot take a policy: {TOO_OLD}")));
        };
        let is_apply = matches!(change, Change::Apply(_));
        if is_orphaned && !is_apply {
            return Err(ChangeError::Refused(ORPHANED.to_owned()));
        }
        let current = policy.map(|text| authority.read_policy(&text)).transpose();
        let current = current.map_err(|error: PolicySignatureError| {
            ChangeError::Refused(format!("this authority cannot change the mesh's policy: {error}"))
        })?;
        let mut document: Document = current
            .as_ref()
            .map(|signed| serde_json::from_str(signed.content()))
            .transpose()?
            .unwrap_or_default();
        // A new file is numbered by time, so that it wins even if this node has missed a policy. Any other
        // change then loses, so that a drain cannot bring an older file back.
        let number = number.saturating_add(1).max(if is_apply { now_ms } else { 0 });
        let has_old_signer = current.is_some_and(|signed| signed.authority() != authority.root_id());
        if !document.change(change, number, now_ms)? && !has_old_signer {
            return Ok(None);
        }
        let has_aborted = verdicts.iter().any(|verdict| verdict.progress == Progress::Aborted);
        if has_aborted
            && matches!(change, Change::Apply(_) | Change::Undo)
            && let Answer::PolicyStatus(status) = ask(Query::PolicyStatus).await?
        {
            for instance in released(&status, &document) {
                if is_apply {
                    return Err(ChangeError::ReleasesAbortedCanary(instance));
                }
                // Nothing may prevent an undo.
                document.drained.insert(instance);
            }
        }
        let policy = authority.sign_policy(number, &document.encode()?)?.text().to_owned();
        match ask(Query::SetPolicy { policy, replaces: digest }).await? {
            Answer::Accepted(true) => return Ok(Some(number)),
            Answer::Accepted(false) => {}
            Answer::Failed(failure) => return Err(ChangeError::Refused(failure.detail().to_owned())),
            _ => return Err(ChangeError::Refused("the node sent an unexpected response".to_owned())),
        }
    }
    Err(ChangeError::Refused(Rejection::Conflict.to_string()))
}

/// The instances of aborted canaries that a new document no longer keeps out of use.
fn released(status: &PolicyStatus, document: &Document) -> Vec<Drained> {
    let Ok(Revision { policy, .. }) = document.current() else { return Vec::new() };
    let aborted = status.canaries.iter().filter(|it| it.state == CanaryState::Aborted);
    let removed = aborted.filter(|it| !policy.sets_share(&it.service, &it.version));
    let instances = removed.flat_map(|it| it.instances.iter().map(move |node| (node, &it.service)));
    let in_use =
        instances.filter(|(node, service)| !document.drained.iter().any(|it| it.covers(node, service)));
    in_use.map(|(node, service)| Drained::service(node, service)).collect()
}

/// Handles [`Query::SetPolicy`].
pub(super) fn set(node: &NodeInner, policy: &str, replaces: u64) -> Answer {
    match node.submit_policy(policy, replaces) {
        Ok(()) => Answer::Accepted(true),
        Err(Rejection::Conflict) => Answer::Accepted(false),
        Err(rejection) => Answer::Failed(Failure::not_executed(Reason::Refused, rejection.to_string())),
    }
}

/// Fetches a peer's policy, unless it has the digest `known`, and its verdicts.
pub(super) async fn fetch(link: &Link, known: u64) -> Result<Transfer, Failure> {
    let answer = questions::ask_on(link, &Query::Policy { known }, Instant::now() + QUERY_TIMEOUT).await?;
    match serde_json::from_slice(&answer) {
        Ok(Answer::Policy(transfer)) => Ok(transfer),
        _ => Err(Failure::unknown(Reason::Protocol, "the peer sent an unexpected response")),
    }
}

/// Finds the names in a policy that match nothing in the mesh, and the rules that cannot work.
pub(crate) async fn review<S: Source>(source: &mut S, policy: &Policy) -> Result<Vec<Remark>, S::Error> {
    let mut mesh = Inventory::default();
    if let Answer::Nodes(nodes) = source.ask_node(Query::Nodes).await? {
        mesh.nodes = nodes.into_iter().map(|node| node.name).collect();
    }
    if let Answer::Services(services) = source.ask_node(Query::Services).await? {
        mesh.services = services;
    }
    for service in mesh.services.iter().map(|service| &service.name).filter(|name| policy.names(name)) {
        // The methods of a service that gives no description are not checked.
        let query = Query::Describe { service: service.clone(), timeout_ms: millis(QUERY_TIMEOUT) };
        if let Answer::Description(description) = source.ask_node(query).await? {
            mesh.descriptions.insert(service.clone(), *description);
        }
    }
    Ok(policy.review(&mesh))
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

/// Handles [`Query::PolicyOfNode`].
pub(super) fn node_status(node: &NodeInner) -> NodeStatus {
    let in_force = node.policy();
    let load = |endpoint: &Arc<dyn Endpoint>| DrainedLoad {
        node: node.name().to_owned(),
        service: endpoint.name().to_owned(),
        calls: endpoint.depth(),
        streams: node.drain().streams_of(endpoint.name()),
        entities: endpoint.entities().map_or(0, |activations| activations.entities()),
    };
    let endpoints = node.endpoints();
    let drained = endpoints.iter().filter(|endpoint| in_force.is_drained(node.name(), endpoint.name()));
    let busy = drained.map(load).filter(|load| load.calls + load.streams + load.entities > 0).collect();
    let judged = canaries::statuses(node, &in_force).filter(|it| it.judge.as_deref() == Some(node.name()));
    NodeStatus { policy: node.known_policy(), busy, judged: judged.collect() }
}

/// Queries all nodes.
pub(crate) async fn status(node: &Arc<NodeInner>) -> PolicyStatus {
    let answers = questions::everywhere(node, &Query::PolicyOfNode).await;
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
