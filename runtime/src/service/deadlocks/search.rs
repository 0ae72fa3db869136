//! Follows the wait-for graph backwards, from a queued call to all handlers that cannot end before it starts.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::timeout;

use crate::{
    call::{Failure, Reason},
    service::Host,
    wire::key_messages::{HandlerId, KeyQuestionBody, Waiters, WaitingCall},
};

/// How long a queue stalls before its nested calls search for a cycle.
pub(super) const SEARCH_AFTER: Duration = Duration::from_millis(100);
/// Maximum handlers visited in one search for a cycle. An undetected cycle lasts until a deadline expires.
const VISITS_MAX: usize = 1024;
/// Timeout of one search for a cycle. An undetected cycle lasts until a deadline expires.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum members of a cycle that its error lists, in addition to the called one.
const NAMED_MAX: usize = 8;

/// What the queued call waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// All running handlers of the service or entity with this address.
    State(u64),
    /// Any holder of a permit of the queue with this id.
    Permit(u64),
}

/// The calls that a search follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edges {
    Awaited,
    /// Also those that their handlers may not wait for.
    All,
}

/// Returns the names on a path by which `target` waits for `first`, if there is one.
pub(super) async fn find(
    host: &Arc<dyn Host>,
    first: WaitingCall,
    target: Target,
    edges: Edges,
) -> Option<Vec<String>> {
    timeout(SEARCH_TIMEOUT, search(host, first, target, edges)).await.ok()?
}

/// The failure of the call to `called` that closes a cycle.
pub(super) fn failure(called: &str, names: &[String], advice: &str) -> Failure {
    let path = names.iter().fold(called.to_owned(), |path, name| format!("{path} -> {name}"));
    let detail = format!("calls wait for each other in a cycle: {path} -> {called}; {advice}");
    Failure::not_executed(Reason::TooManyHops, detail)
}

async fn search(
    host: &Arc<dyn Host>,
    first: WaitingCall,
    target: Target,
    edges: Edges,
) -> Option<Vec<String>> {
    let is_followed = |call: &WaitingCall| edges == Edges::All || !call.is_detachable;
    if !is_followed(&first) {
        return None;
    }
    let mut seen = vec![(first.entity, first.handler)];
    // The id of a permit queue, once for each of its holders that was found.
    let mut held = Vec::new();
    let mut steps = VecDeque::from([(first, Vec::new())]);
    while let Some((call, mut names)) = steps.pop_front() {
        if target == Target::State(call.entity) {
            return Some(names);
        }
        let Some(Waiters { name, mut calls, permits }) = waiters(host, &call).await else { continue };
        if let Some(permits) = permits {
            held.push(permits.id);
            let is_stuck = held.iter().filter(|id| **id == permits.id).count() as u64 >= permits.taken;
            let is_target = target == Target::Permit(permits.id);
            if is_stuck && is_target {
                return Some(names);
            }
            if is_stuck || is_target {
                calls.extend(permits.calls);
            }
        }
        if !name.is_empty() {
            names.insert(0, name);
        }
        if names.len() > NAMED_MAX {
            names.truncate(NAMED_MAX);
            names.push("…".to_owned());
        }
        for waiting in calls.into_iter().filter(is_followed) {
            let id = (waiting.entity, waiting.handler);
            if seen.len() < VISITS_MAX && !seen.contains(&id) {
                seen.push(id);
                steps.push_back((waiting, names.clone()));
            }
        }
    }
    None
}

/// Who waits for the handler or job that made `call`.
async fn waiters(host: &Arc<dyn Host>, call: &WaitingCall) -> Option<Waiters> {
    let node = NodeId::from_bytes(call.node.as_slice().try_into().ok()?);
    let WaitingCall { entity, handler, blocks_caller, .. } = *call;
    // Jobs, and the handlers of older nodes, have no number.
    let is_numbered = handler != 0;
    let mut waiters = if node == host.id() {
        let graph = host.wait_graph();
        if is_numbered { graph.of_handler(entity, handler) } else { graph.of_state(entity) }
    } else {
        let question = if is_numbered {
            KeyQuestionBody::HandlerWaiters(HandlerId { entity, handler })
        } else {
            KeyQuestionBody::Waiters(entity)
        };
        Arc::clone(host).ask(node, question).await.answer.waiters?
    };
    waiters.calls.retain(|waiting| is_numbered || blocks_caller || waiting.awaits_all);
    Some(waiters)
}
