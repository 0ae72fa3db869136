//! Findings about services: restart loops, stalls, hangs, full queues, unsaved entities, schemas and missing endpoints.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, MeshReports, duration_ms, list, warning};
use crate::{
    events::blocking_code,
    report::{About, HungHandler, RestartLoop, ServiceLoad, StallReport, UnsavedEntities, names},
};

/// Percentage of its capacity at which a queue is reported as nearly full.
const QUEUE_FULL: u64 = 80;
/// Queueing delay at which a queue is reported.
const OLDEST_MS: u64 = 1000;

pub(super) fn restart_loops(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        for RestartLoop { actor, failures, why } in &about.restart_loops {
            let what = format!("{actor} on {node} is in a restart loop, after {failures} failures: {why}");
            let advice = "fix the cause, since each restart loses state in memory: `qmesh events --warnings` shows the \
                          failures, and `qmesh trace` the calls that led to them";
            found.push(warning("restart_loop", format!("{actor} on {node}"), what, advice).error());
        }
    }
    found
}

pub(super) fn stalls(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        if let Some(StallReport { for_ms, methods }) = &about.stall {
            let (time, code) = (duration_ms(*for_ms), blocking_code(methods));
            let what = format!("all worker threads of {node} have been blocked for {time}, by {code}");
            let advice = "mark the method `#[blocking]`, or wrap the code in `cx.blocking`; besides a \
                          method's handler, it may be in a layer, an authorize function or a `Deserialize`";
            found.push(warning("stalled", node, what, advice).error());
        }
    }
    found
}

pub(super) fn hung(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        for HungHandler { service, method, key, for_ms, has_started, others } in &about.hung {
            let entity = key.as_ref().map(|key| format!("the entity `{key}` of ")).unwrap_or_default();
            let cause = if *has_started { "" } else { ", waiting for a `&self` handler" };
            let more =
                if *others == 0 { String::new() } else { format!("; other blocked entities: {others}") };
            let (instance, time) = (format!("{service} on {node}"), duration_ms(*for_ms));
            let what = format!("`{method}` has blocked {entity}{instance} for {time}{cause}{more}");
            let advice = "`qmesh top` shows the calls that it waits for; if it never returns, restart the node, and \
                          set `Server::exclusive_timeout` (Python: `exclusive_timeout`, TypeScript: \
                          `exclusiveTimeout`) so that the service recovers by itself";
            found.push(warning("hung", instance, what, advice).error());
        }
    }
    found
}

pub(super) fn instances(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        for (service, why) in &about.given_up {
            let what = format!("{service} on {node} failed too often and is no longer restarted: {why}");
            let advice =
                "fix the cause, then restart the node; `qmesh events --service NAME` shows the failures";
            found.push(warning("given_up", format!("{service} on {node}"), what, advice).error());
        }
        for queue in &about.queues {
            let (service, depth, capacity) = (&queue.service, queue.depth, queue.capacity);
            let is_delayed = depth > 0 && queue.oldest_ms >= OLDEST_MS;
            if depth.saturating_mul(100) < capacity.saturating_mul(QUEUE_FULL) && !is_delayed {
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

/// Returns the advice for a busy service.
fn advice_if_busy(queue: &ServiceLoad) -> String {
    match &queue.running {
        Some(method) if queue.running_ms >= OLDEST_MS => format!(
            "all calls wait for `{method}`, which is exclusive and has run for {}: `qmesh top` shows what it waits for; \
             services that call each other in a cycle wait for ever, even on different nodes",
            duration_ms(queue.running_ms)
        ),
        _ => "it gets more calls than it can handle: serve it on more nodes, or find out what its handlers wait for"
            .to_owned(),
    }
}

/// Finds entities whose state exists only in memory, because saving it failed.
pub(super) fn unsaved(mesh_reports: &MeshReports) -> Vec<Finding> {
    let all = mesh_reports
        .by_node
        .iter()
        .flat_map(|(node, about)| about.unsaved.iter().map(move |one| (node, one)));
    let finding = |(node, (service, unsaved)): (&String, (&String, &UnsavedEntities))| {
        let entities = if unsaved.count == 1 { "entity" } else { "entities" };
        let what = format!(
            "{} {entities} of {service} on {node} could not be saved: {}",
            unsaved.count, unsaved.why
        );
        let advice = "repair their store: the entities keep their state in memory and try again, \
                      but the state is lost if the node stops, or after 5 min if another node needs them";
        warning("unsaved", format!("{service} on {node}"), what, advice)
    };
    all.map(finding).collect()
}

/// Finds imported services whose instances have different schemas.
pub(super) fn schemas(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut instances: BTreeMap<&str, Vec<&About>> = BTreeMap::new();
    for about in mesh_reports.by_node.values().filter(|about| !mesh_reports.is_draining(&about.node)) {
        for service in about.schemas.keys() {
            instances.entry(service).or_default().push(about);
        }
    }
    let finding = |(service, nodes): (&str, Vec<&About>)| {
        let last = nodes.iter().max_by_key(|about| about.incarnation)?;
        let others = nodes.iter().filter(|about| about.schemas[service] != last.schemas[service]);
        let others = list(others.map(|about| about.node.as_str()));
        let what =
            format!("{service} has another schema on {others} than on {}, which started last", last.node);
        let advice = "unless a rollout is in progress, stop the outdated imports, or restart them with \
                      the current schema; gateways reject requests with fields that their schema lacks";
        (!others.is_empty()).then(|| warning("schemas", service, what, advice))
    };
    instances.into_iter().filter_map(finding).collect()
}

/// Finds services that are called, but that no node serves.
pub(super) fn unserved(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut callers: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (node, about) in &mesh_reports.by_node {
        for service in &about.unserved {
            callers.entry(service).or_default().extend(callers_on(node, service, about));
        }
    }
    let served = mesh_reports.by_node.values().flat_map(|about| &about.queues);
    let served: BTreeSet<_> = served.map(|queue| queue.service.as_str()).collect();
    let finding = |(service, callers): (&str, Vec<String>)| {
        let calls = if callers.len() == 1 { "calls" } else { "call" };
        let what = format!("{} {calls} {service}, which no node serves", callers.join(", "));
        let unready = nodes_where_unready(mesh_reports, service).join(", ");
        if !unready.is_empty() {
            let advice = format!(
                "see the log of {unready} for the cause; an imported service is not ready while its gRPC \
                 server is down or fails the health check"
            );
            return warning("unserved", service, format!("{what}: it is not ready on {unready}"), advice);
        }
        let others = served.iter().copied().filter(|name| *name != service);
        let what = format!("{what}{}", names::did_you_mean(names::find(service, others)));
        let advice = format!(
            "start a node that serves {service}: until then, each call of {service} waits for it, and fails"
        );
        warning("unserved", service, what, advice)
    };
    callers.into_iter().map(finding).collect()
}

/// Returns the nodes that run a service, but do not accept calls for it.
fn nodes_where_unready<'a>(mesh_reports: &'a MeshReports, service: &str) -> Vec<&'a str> {
    let is_unready = |queue: &ServiceLoad| queue.service == service && !queue.ready;
    let nodes = mesh_reports.by_node.iter().filter(|(_, about)| about.queues.iter().any(is_unready));
    nodes.map(|(node, _)| node.as_str()).collect()
}

/// Returns the callers of a service on this node: local services, or else the program itself.
fn callers_on(node: &str, service: &str, about: &About) -> Vec<String> {
    let callers = about.unserved_callers.get(service).filter(|callers| !callers.is_empty());
    callers.map_or_else(
        || vec![node.to_owned()],
        |callers| callers.iter().map(|caller| format!("{caller} on {node}")).collect(),
    )
}
