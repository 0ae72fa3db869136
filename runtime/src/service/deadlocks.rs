//! Resolves deadlocks between nested calls, for every kind of service and across nodes.
//!
//! Each nested call names the handler that made it, and is an edge of the wait-for `graph` until it ends. The
//! newest call of a cycle is always in a queue that has stalled: an inbox, or the queue for `permits`. Such a
//! call starts a `search` for the handlers that wait for it. If those block its queue, the call fails. A
//! `&self` call that only waits for its turn behind a `&mut self` call or a job overtakes that instead.
//!
//! Only a cycle of entities fails at once. Any other fails like a timeout: after a grace period if the call waits for
//! its own ancestor or has no deadline, and otherwise just before its deadline, because another handler's timer can
//! still let it succeed.

pub(super) mod graph;
pub(super) mod permits;
mod search;

use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use self::{
    graph::{Wait, WaitQueue},
    search::{Edges, Path, SEARCH_AFTER, Target},
};
use crate::{
    call::{
        Reason,
        waiter::{EntityWork, Waiter},
    },
    service::{CallScope, Envelope, Host},
    task,
};

/// The interval at which new nested calls are checked, while there are any.
const CHECK_EVERY: Duration = Duration::from_millis(10);
/// Maximum concurrent searches of a node's inboxes. Further ones wait.
const SEARCHES_MAX: usize = 64;

/// Why a queued call searches for a cycle.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Stalled,
    GraceEnded,
    LastChance,
}

/// A call's next search, and when it is due.
type Search = (Instant, Stage, Weak<Wait>);

/// Adds a nested call to the graph, as it enters the queue of its service or of the entity `key`.
pub(super) fn add_call(
    scope: &CallScope,
    call: &mut Envelope,
    waiter: Waiter,
    key: Option<&Arc<str>>,
    queue: Weak<dyn WaitQueue>,
) {
    // A one-way send does not block its caller.
    let Some(cancel) = call.conditions.cancel.clone() else { return };
    let core = &scope.core;
    let graph = core.host.wait_graph();
    let wait = Arc::new(Wait {
        graph: Arc::clone(graph),
        called: key.map_or_else(|| core.address(), |key| core.address_of(key)),
        number: graph.next_number(),
        node: scope.caller.id(),
        waiter,
        service: Arc::clone(&core.name),
        key: key.cloned(),
        is_exclusive: call.is_exclusive(),
        is_ordered: scope.may_be_pinned(),
        cancel,
        deadline: call.conditions.deadline,
        has_started: false.into(),
        blocking: Arc::clone(&core.blocking),
        queue,
    });
    graph.add(&wait, || {
        let host = Arc::downgrade(&core.host);
        task::spawn(core.host.tree().group("watchdogs").supervise(move || watch(Weak::clone(&host))))
    });
    call.conditions.head.labels.set_edge(wait);
}

/// Runs the searches of all queued nested calls. Ends when no call is left.
async fn watch(host: Weak<dyn Host>) {
    let mut queued: Vec<Search> = Vec::new();
    let mut searches = FuturesUnordered::new();
    let mut next_check = Instant::now() + CHECK_EVERY;
    loop {
        tokio::select! {
            biased;
            () = sleep_until(next_check) => {}
            Some(repeated) = searches.next() => {
                if let Some(search) = repeated {
                    queued.push(search);
                }
                continue;
            }
        }
        let now = Instant::now();
        next_check = now + CHECK_EVERY;
        let Some(host) = host.upgrade() else { return };
        let Some(added) = host.wait_graph().take_added(queued.is_empty() && searches.is_empty()) else {
            return;
        };
        queued.extend(added.into_iter().map(|wait| (now, Stage::Stalled, wait)));
        queued.retain_mut(|(due, stage, wait)| {
            if now < *due || searches.len() >= SEARCHES_MAX {
                return wait.strong_count() > 0;
            }
            let Some(wait) = wait.upgrade().filter(|wait| wait.is_queued()) else { return false };
            *due = match wait.blocker() {
                Some(blocker) if wait.can_overtake() => blocker.since + CHECK_EVERY,
                Some(blocker) => blocker.since + SEARCH_AFTER,
                None => now + SEARCH_AFTER,
            };
            if *due <= now {
                let deadline = wait.deadline.filter(|_| *stage == Stage::Stalled);
                *due = search::last_chance(deadline).unwrap_or(now);
                searches.push(resolve(Arc::clone(&host), wait, std::mem::replace(stage, Stage::LastChance)));
            }
            now < *due
        });
    }
}

/// Rejects a call or lets it overtake, if it closes a cycle. Returns a further search if a grace period begins.
async fn resolve(host: Arc<dyn Host>, wait: Arc<Wait>, stage: Stage) -> Option<Search> {
    let edges = if stage == Stage::LastChance { Edges::All } else { Edges::Awaited };
    // Overtaking loses nothing, so a possible cycle is reason enough.
    let followed = if wait.can_overtake() { Edges::All } else { edges };
    let Path { names, has_only_entities, is_reentrant } =
        search::find(&host, wait.caller(), Target::State(wait.called as u64), followed).await?;
    let queue = wait.queue.upgrade().filter(|_| wait.is_queued() && wait.blocker().is_some())?;
    if wait.can_overtake() {
        queue.let_overtake(wait.number);
        return None;
    }
    if followed != edges {
        return None;
    }
    let reason = if has_only_entities && wait.key.is_some() {
        Reason::TooManyHops
    } else if !is_reentrant && wait.deadline.is_some() && stage != Stage::LastChance {
        return None;
    } else if stage == Stage::Stalled {
        return Some((
            search::grace_end(wait.deadline, is_reentrant),
            Stage::GraceEnded,
            Arc::downgrade(&wait),
        ));
    } else {
        Reason::DeadlineExceeded
    };
    // A cycle of several `stopping` hooks resolves when one of them is retried later. Other cycles recur.
    let will_recur = names.is_empty() || wait.waiter.work != EntityWork::StoppingHook;
    if let Some(hook) = wait.waiter.stopping_hook.as_ref().filter(|_| will_recur) {
        hook.is_refused.store(true, Relaxed);
    }
    queue.reject(
        wait.number,
        &search::failure(reason, &wait.name(), &names, "make one of these calls a one-way send"),
    );
    None
}
