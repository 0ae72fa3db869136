//! Keeps the node's history up to date, and collects the history of the mesh.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use tokio::time::{Instant, sleep};

use crate::{
    control::{
        query::{Answer, Query},
        questions,
    },
    node::NodeInner,
    report::{
        Finding,
        history::{History, HistoryQuery, HistoryRequest, NodeHistory},
    },
    service::Endpoint,
    task,
    telemetry::history::{Backlog, ServiceFacts},
    time::duration::micros,
};

/// Spawns the loop that updates the history. It stops with the node.
pub(crate) fn keep(node: &Arc<NodeInner>) {
    let weak = Arc::downgrade(node);
    let updating = node.tree().group("history").supervise(move || keep_updating(Weak::clone(&weak)));
    task::spawn_boxed_in(node.tasks(), updating);
}

async fn keep_updating(node: Weak<NodeInner>) {
    while let Some(wait) = node.upgrade().map(|node| node.history().next_update()) {
        sleep(wait).await;
        if let Some(node) = node.upgrade() {
            update(&node);
        }
    }
}

fn update(node: &NodeInner) {
    let now = Instant::now();
    let backlog = |endpoint: &Arc<Endpoint>| Backlog {
        service: endpoint.name().to_owned(),
        queue: String::new(),
        depth: endpoint.depth() as u64,
        oldest: endpoint.oldest_wait(now),
    };
    let queues = node.endpoints().iter().filter(|endpoint| endpoint.depth() > 0).map(backlog).collect();
    node.history().update(queues, node.events(), node.clock().now_ms());
}

/// Updates the history, and lets `read` look at it.
fn look<T>(node: &NodeInner, read: impl FnOnce(ServiceFacts<'_>) -> T) -> T {
    update(node);
    read(ServiceFacts {
        is_internal: &|service| node.knows_as_internal(service),
        shows_keys: &|service| node.shows_causes(Some(service)),
        shows_queues: &|service| node.shows_queues(service),
    })
}

/// Returns the node's part of the history.
pub(super) fn of_node(node: &NodeInner, query: &HistoryQuery) -> NodeHistory {
    let part = look(node, |services| node.history().read(query, services));
    NodeHistory { slow_us: micros(node.config().slow_call), ..part }
}

/// Returns the problems that the node's history shows now.
pub(super) fn findings(node: &NodeInner) -> Vec<Finding> {
    look(node, |services| node.history().findings(node.name(), services))
}

/// Returns the history of the mesh.
pub(crate) async fn of_mesh(node: &Arc<NodeInner>, request: &HistoryRequest) -> History {
    let query = HistoryQuery::new(request, node.clock().now_ms());
    merge(&query, questions::everywhere(node, &Query::History(query.clone())).await)
}

/// Merges the responses of all nodes to `query`.
pub(super) fn merge(query: &HistoryQuery, answers: BTreeMap<String, Answer>) -> History {
    let (mut parts, mut silent) = (Vec::new(), BTreeMap::new());
    for (node, answer) in answers {
        let why = match answer {
            Answer::History(part) => {
                parts.push(*part);
                continue;
            }
            Answer::Failed(failure) => failure.to_string(),
            Answer::Unknown(why) => why,
            _ => "it sent an unexpected response".to_owned(),
        };
        silent.insert(node, why);
    }
    History::merge(query, &parts, silent)
}
