//! Follows the wait-for graph backwards, from a queued call to all handlers that cannot end before it starts.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::{Instant, timeout};

use crate::{
    call::{Failure, Reason, inherited::nested_deadline},
    service::Host,
    wire::key_messages::{HandlerId, KeyQuestionBody, Waiters, WaitingCall},
};

/// How long a queue stalls before its nested calls search for a cycle.
pub(super) const SEARCH_AFTER: Duration = Duration::from_millis(100);
/// How long a re-entrant cycle lasts at least, unless it has only entities. A handler may leave it by a timeout of its own.
const CYCLE_GRACE: Duration = Duration::from_secs(2);
/// The same for a crossing call without a deadline. The default timeout of the other call ends the cycle earlier.
const CROSSING_GRACE: Duration = Duration::from_secs(30);
/// A call adds one part in this many of its remaining time to that, so that the earliest deadline ends the cycle.
const GRACE_DIVISOR: u32 = 16;
/// Maximum handlers visited in one search for a cycle. An undetected cycle lasts until a deadline expires.
const VISITS_MAX: usize = 1024;
/// Timeout of one search for a cycle. An undetected cycle lasts until a deadline expires.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum members of a cycle that its error lists, in addition to the called one.
const NAMED_MAX: usize = 8;

/// What the queued call waits for.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// All running handlers of the service or entity with this address.
    State(u64),
    /// Any holder of a permit of the queue with this id.
    /// The search gives up at the first holder unless `may_continue`.
    Permit { id: u64, may_continue: &'a (dyn Fn() -> bool + Sync) },
}

/// The calls that a search follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edges {
    Awaited,
    /// Also those that their handlers may not wait for.
    All,
}

/// Handlers that wait for each other in turn.
#[derive(Clone)]
pub(super) struct Path {
    pub(super) names: Vec<String>,
    /// Whether each of them waits for an entity, rather than for a service or a permit.
    pub(super) has_only_entities: bool,
    /// Whether a handler that blocks the queued call has caused it, so that no further queue is part of the cycle.
    pub(super) is_reentrant: bool,
}

/// When a call fails if the cycle that it has just found still exists.
pub(super) fn grace_end(deadline: Option<Instant>, is_reentrant: bool) -> Instant {
    let now = Instant::now();
    let grace = if is_reentrant { CYCLE_GRACE } else { CROSSING_GRACE };
    now + grace + (deadline.unwrap_or(now) - now) / GRACE_DIVISOR
}

/// The time of a queued call's last search, which follows all edges. `None` if the call times out soon anyway.
pub(super) fn last_chance(deadline: Option<Instant>) -> Option<Instant> {
    let now = Instant::now();
    let due = nested_deadline(deadline?, now);
    (due >= now + CYCLE_GRACE).then_some(due)
}

/// Returns a path by which `target` waits for `first`, if there is one.
pub(super) async fn find(
    host: &Arc<dyn Host>,
    first: WaitingCall,
    target: Target<'_>,
    edges: Edges,
) -> Option<Path> {
    timeout(SEARCH_TIMEOUT, search(host, first, target, edges)).await.ok()?
}

/// The failure of the call to `called` that closes a cycle.
pub(super) fn failure(reason: Reason, called: &str, names: &[String], advice: &str) -> Failure {
    let path = names.iter().fold(called.to_owned(), |path, name| format!("{path} -> {name}"));
    let detail = format!("calls wait for each other in a cycle: {path} -> {called}; {advice}");
    Failure::not_executed(reason, detail)
}

async fn search(host: &Arc<dyn Host>, first: WaitingCall, target: Target<'_>, edges: Edges) -> Option<Path> {
    let is_followed = |call: &WaitingCall| edges == Edges::All || !call.is_detachable;
    if !is_followed(&first) {
        return None;
    }
    let mut seen = vec![(first.entity, first.handler)];
    // The id of a permit queue, once for each of its holders that was found.
    let mut held = Vec::new();
    let mut has_holding_ancestor = false;
    let mut steps =
        VecDeque::from([(first, Path { names: Vec::new(), has_only_entities: true, is_reentrant: true })]);
    while let Some((call, mut path)) = steps.pop_front() {
        if matches!(target, Target::State(state) if state == call.entity) {
            return Some(path);
        }
        let Some(Waiters { name, mut calls, permits, is_service }) = waiters(host, &call).await else {
            continue;
        };
        path.has_only_entities &= !is_service;
        let direct_calls = calls.len();
        if let Some(permits) = permits {
            held.push(permits.id);
            let holders = held.iter().filter(|id| **id == permits.id).count() as u64;
            let is_stuck = holders >= permits.taken;
            let is_target = matches!(target, Target::Permit { id, .. } if id == permits.id);
            let has_reached_target = is_target && holders == 1;
            if has_reached_target && matches!(target, Target::Permit { may_continue, .. } if !may_continue())
            {
                return None;
            }
            has_holding_ancestor |= is_target && path.is_reentrant;
            if is_stuck && is_target {
                return Some(Path { is_reentrant: has_holding_ancestor, ..path });
            }
            if is_stuck || has_reached_target {
                calls.extend(permits.calls);
            }
        }
        if !name.is_empty() {
            path.names.insert(0, name);
        }
        if path.names.len() > NAMED_MAX {
            path.names.truncate(NAMED_MAX);
            path.names.push("…".to_owned());
        }
        for (index, waiting) in calls.into_iter().enumerate() {
            path.has_only_entities &= index < direct_calls;
            let id = (waiting.entity, waiting.handler);
            if is_followed(&waiting) && seen.len() < VISITS_MAX && !seen.contains(&id) {
                seen.push(id);
                let is_reentrant = path.is_reentrant && waiting.has_started;
                steps.push_back((waiting, Path { is_reentrant, ..path.clone() }));
            }
        }
    }
    None
}

/// Who waits for the handler or job that made `call`.
async fn waiters(host: &Arc<dyn Host>, call: &WaitingCall) -> Option<Waiters> {
    let node = NodeId::from_bytes(call.node.as_slice().try_into().ok()?);
    let WaitingCall { entity, handler, blocks_caller, .. } = *call;
    // Jobs have no number.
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
