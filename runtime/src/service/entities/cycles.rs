//! Deadlock detection: rejects the call that closes a cycle of entities waiting for each other.
//!
//! The newest call of a cycle is always in a queue. So each queued call from an entity starts one search. The
//! search crosses nodes, and looks for the entities that directly or transitively wait for the calling
//! entity.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use qmesh_transport::NodeId;
use tokio::time::{sleep, timeout};

use crate::{
    call::{Failure, Reason, waiter::EntityWork},
    service::{Envelope, Host, Inbox, entity_waits::Wait},
    wire::key_messages::{KeyQuestionBody, Waiters, WaitingCall},
};

/// How long a call waits before it searches for a cycle.
const SEARCH_AFTER: Duration = Duration::from_millis(100);
/// Maximum entities visited in one search for a cycle. An undetected cycle lasts until a deadline expires.
const VISITS_MAX: usize = 1024;
/// Timeout of one search for a cycle. An undetected cycle lasts until a deadline expires.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum entities of a cycle that its error lists, in addition to the called entity.
const NAMED_MAX: usize = 8;

/// A call that transitively waits for the call that started the search.
struct Step {
    call: WaitingCall,
    /// The names of the entities on the path from `call` to the call that started the search. Only the first
    /// `NAMED_MAX` are listed.
    names: Vec<String>,
}

/// Rejects the call that `wait` describes if, after a delay, it is still queued and closes a cycle. `called`
/// is the address (the numeric id) of the called entity, and `inbox` is that entity's queue.
pub(super) async fn watch(host: Arc<dyn Host>, inbox: Arc<Inbox>, called: u64, wait: Wait) {
    sleep(SEARCH_AFTER).await;
    if inbox.waiting() == 0 {
        return;
    }
    // If no cycle is found, the call waits until its deadline.
    let Ok(Some(names)) = timeout(SEARCH_TIMEOUT, search(&host, called, wait.call())).await else { return };
    // Decide whether a retry would deadlock again. A cycle of several `stopping` hooks resolves when one of
    // the hooks is retried later, but other cycles always recur.
    let will_recur = names.is_empty() || wait.waiter.work != EntityWork::StoppingHook;
    if let Some(job) = wait.waiter.stopping_hook.as_ref().filter(|_| will_recur) {
        job.is_refused.store(true, Relaxed);
    }
    let cycle = [vec![wait.name()], names, vec![wait.name()]].concat().join(" -> ");
    let detail =
        format!("entities wait for each other in a cycle: {cycle}; make one of these calls a one-way send");
    let failure = Failure::not_executed(Reason::TooManyHops, detail);
    let is_watched_call =
        |call: &Envelope| call.conditions.cancel.as_ref().is_some_and(|it| Arc::ptr_eq(it, &wait.cancel));
    inbox.refuse_where(|call, _| is_watched_call(call).then(|| failure.clone()));
}

/// Searches for a chain of calls through which the entity `called` waits for `call`. Returns the names of the
/// entities in that chain.
async fn search(host: &Arc<dyn Host>, called: u64, call: WaitingCall) -> Option<Vec<String>> {
    let mut seen = BTreeSet::from([call.entity]);
    let mut steps = VecDeque::from([Step { call, names: Vec::new() }]);
    while let Some(Step { call, mut names }) = steps.pop_front() {
        if call.entity == called {
            return Some(names);
        }
        let Some(Waiters { name, calls }) = waiters(host, &call).await else { continue };
        names.insert(0, name);
        if names.len() > NAMED_MAX {
            names.truncate(NAMED_MAX);
            names.push("…".to_owned());
        }
        for waiting in calls.into_iter().filter(|waiting| waiting.awaits_all || call.blocks_caller) {
            if seen.len() < VISITS_MAX && seen.insert(waiting.entity) {
                steps.push_back(Step { call: waiting, names: names.clone() });
            }
        }
    }
    None
}

/// The calls pending at the entity that made `call`.
async fn waiters(host: &Arc<dyn Host>, call: &WaitingCall) -> Option<Waiters> {
    let node = NodeId::from_bytes(call.node.as_slice().try_into().ok()?);
    if node == host.id() {
        return Some(host.entity_waits().of(call.entity));
    }
    Arc::clone(host).ask(node, KeyQuestionBody::Waiters(call.entity)).await.answer.waiters
}
