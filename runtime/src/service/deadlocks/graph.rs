//! This node's part of the wait-for graph: who waits for the handlers of its services and entities.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use qmesh_transport::NodeId;
use tokio::time::Instant;

use crate::{
    call::{
        Cancel, Failure,
        waiter::{Edge, EntityWork, StoppingHook, Waiter},
    },
    service::{
        blocking::{BlockingCall, BlockingCalls},
        load::turn_times::TurnTimes,
    },
    task::Owned,
    wire::key_messages::{PermitWaiters, Waiters, WaitingCall},
};

/// Maximum calls per queue that cycle detection follows, oldest first. A cycle that involves a call beyond
/// this limit may last until a deadline expires.
const LISTED_MAX: usize = 256;
/// Minimum interval between the searches that visit the many holders of one queue.
const WIDE_SEARCH_EVERY: Duration = Duration::from_secs(1);
/// The first handler number. Lower ones are assigned by the traffic watch.
const FIRST_NUMBER: u64 = 1 << 48;
/// The number of locks for the nested calls of a node.
const SHARDS: usize = 32;

/// The nested calls that are queued or running on this node. The limits of their services bound their number.
#[derive(Default)]
pub(crate) struct WaitGraph {
    /// By the address of the called state, which is a hash.
    shards: Box<[Shard; SHARDS]>,
    watchdog: Mutex<Option<Owned>>,
    /// Whether the watchdog is sure to check again. It changes only while `watchdog` is locked.
    is_watched: AtomicBool,
    /// The handlers that hold a permit, by number.
    pub(super) holders: Mutex<BTreeMap<u64, Arc<PermitQueue>>>,
    numbers: AtomicU64,
}

/// Each shard has its own cache line.
#[derive(Default)]
#[repr(align(64))]
struct Shard(Mutex<Calls>);

#[derive(Default)]
struct Calls {
    /// By the address of the called state, and the number.
    all: BTreeMap<(u64, u64), Weak<Wait>>,
    /// The calls that the watchdog has not seen yet.
    added: Vec<Weak<Wait>>,
}

/// A nested call. Dropping it removes it from the graph.
pub(super) struct Wait {
    pub(super) graph: Arc<WaitGraph>,
    /// The address of the called service or entity.
    pub(super) called: usize,
    /// The number of the handler that serves the call.
    pub(super) number: u64,
    /// The node of `waiter`.
    pub(super) node: NodeId,
    pub(super) waiter: Waiter,
    pub(super) service: Arc<str>,
    pub(super) key: Option<Arc<str>>,
    pub(super) is_exclusive: bool,
    /// Whether the caller may rely on the order in which its calls start.
    pub(super) is_ordered: bool,
    pub(super) deadline: Option<Instant>,
    pub(super) cancel: Arc<Cancel>,
    pub(super) has_started: AtomicBool,
    pub(super) blocking: Arc<BlockingCalls>,
    pub(super) queue: Weak<dyn WaitQueue>,
}

/// The inbox in which a nested call waits. Both methods ignore a call that has left it.
pub(in crate::service) trait WaitQueue: Send + Sync {
    fn reject(&self, number: u64, failure: &Failure);
    fn let_overtake(&self, number: u64);
}

/// The handlers of one service that wait for a permit.
#[derive(Default)]
pub(in crate::service) struct PermitQueue {
    /// In the order of arrival.
    pub(super) waiting: Mutex<BTreeMap<u64, (Instant, WaitingCall)>>,
    /// The number of permits in use, as a waiting handler last saw it.
    pub(super) taken: AtomicU64,
    /// The number of permits granted so far.
    pub(super) granted: AtomicU64,
    /// How long each method holds its permit.
    pub(super) times: Mutex<TurnTimes>,
    pub(super) id: u64,
    widely_searched_at: Mutex<Option<Instant>>,
}

impl WaitGraph {
    /// Returns a number that is unique on this node.
    pub(crate) fn next_number(&self) -> u64 {
        FIRST_NUMBER + self.numbers.fetch_add(1, Relaxed)
    }

    pub(super) fn add(&self, wait: &Arc<Wait>, start_watchdog: impl FnOnce() -> Owned) {
        let mut calls = self.lock_shard(wait.called as u64);
        calls.all.insert((wait.called as u64, wait.number), Arc::downgrade(wait));
        calls.added.push(Arc::downgrade(wait));
        drop(calls);
        if !self.is_watched.load(Relaxed) {
            let mut watchdog = self.watchdog.lock();
            watchdog.get_or_insert_with(start_watchdog);
            self.is_watched.store(true, Relaxed);
        }
    }

    /// Takes the new calls. Returns `None` if the watchdog has nothing left to do, and must end.
    pub(super) fn take_added(&self, is_idle: bool) -> Option<Vec<Weak<Wait>>> {
        let mut watchdog = self.watchdog.lock();
        // A call that the scan misses locks its shard afterwards, and so sees this.
        self.is_watched.store(false, Relaxed);
        let mut added = Vec::new();
        for shard in &*self.shards {
            added.append(&mut std::mem::take(&mut shard.0.lock().added));
        }
        if is_idle && added.is_empty() {
            *watchdog = None;
            return None;
        }
        self.is_watched.store(true, Relaxed);
        Some(added)
    }

    /// All nested calls that are queued or running at the service or entity with this address.
    pub(crate) fn of_state(&self, called: u64) -> Waiters {
        describe(&self.at(called))
    }

    /// The calls that cannot end before this handler has: its own call, and those that are blocked in its queue.
    pub(crate) fn of_handler(&self, called: u64, handler: u64) -> Waiters {
        let (own, first) = {
            let all = &self.lock_shard(called).all;
            let first = all.range((called, 0)..=(called, u64::MAX)).find_map(|(_, wait)| wait.upgrade());
            (all.get(&(called, handler)).and_then(Weak::upgrade), first)
        };
        let mut waits = Vec::from_iter(own.filter(|wait| !wait.cancel.is_cancelled()));
        if first.is_some_and(|wait| wait.blocker().is_some()) {
            waits.extend(self.at(called).into_iter().filter(|wait| wait.is_queued()));
        }
        let permits = self.holders.lock().get(&handler).cloned();
        Waiters { permits: permits.map(|queue| queue.describe()), ..describe(&waits) }
    }

    /// The local `stopping` hook that is waiting for the entity with this address, if any.
    pub(in crate::service) fn stopping_hook_at(&self, called: u64) -> Option<Arc<StoppingHook>> {
        self.at(called).iter().find_map(|wait| wait.waiter.stopping_hook.clone())
    }

    fn lock_shard(&self, called: u64) -> MutexGuard<'_, Calls> {
        self.shards[usize::from(called.to_le_bytes()[0]) % SHARDS].0.lock()
    }

    fn at(&self, called: u64) -> Vec<Arc<Wait>> {
        let range = (called, 0)..=(called, u64::MAX);
        let mut waits: Vec<_> =
            self.lock_shard(called).all.range(range).filter_map(|(_, wait)| wait.upgrade()).collect();
        // Filter outside the lock, which the last reference to a call takes when it is dropped.
        waits.retain(|wait| !wait.cancel.is_cancelled());
        waits
    }
}

fn describe(waits: &[Arc<Wait>]) -> Waiters {
    Waiters {
        name: waits.first().map(|wait| wait.name()).unwrap_or_default(),
        calls: waits.iter().take(LISTED_MAX).map(|wait| wait.caller()).collect(),
        permits: None,
        is_service: waits.first().is_none_or(|wait| wait.key.is_none()),
    }
}

// === impl Wait ===

impl Wait {
    /// The human-readable name of the called service or entity.
    pub(super) fn name(&self) -> String {
        self.key.as_ref().map_or_else(|| self.service.to_string(), |key| format!("{} `{key}`", self.service))
    }

    pub(super) fn caller(&self) -> WaitingCall {
        WaitingCall {
            node: self.node.as_bytes().to_vec(),
            entity: self.waiter.entity,
            blocks_caller: matches!(self.waiter.work, EntityWork::Exclusive | EntityWork::StoppingHook),
            is_detachable: self.waiter.work == EntityWork::Detachable,
            awaits_all: self.is_exclusive || (self.is_queued() && self.blocker().is_some()),
            handler: self.waiter.handler,
            has_started: self.has_started.load(Relaxed),
        }
    }

    pub(super) fn is_queued(&self) -> bool {
        !self.has_started.load(Relaxed) && !self.cancel.is_cancelled()
    }

    /// The `&mut self` call or job that keeps the queue from moving.
    pub(super) fn blocker(&self) -> Option<BlockingCall> {
        self.blocking.get(self.called)
    }

    /// Whether the call could run beside the handlers that are running now.
    pub(super) fn can_overtake(&self) -> bool {
        !self.is_exclusive && !self.is_ordered && self.blocker().is_some_and(|blocker| !blocker.runs)
    }
}

impl Edge for Wait {
    fn number(&self) -> u64 {
        self.number
    }

    fn start(&self) -> u64 {
        self.has_started.store(true, Relaxed);
        self.number
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let called = self.called as u64;
        self.graph.lock_shard(called).all.remove(&(called, self.number));
    }
}

// === impl PermitQueue ===

impl PermitQueue {
    /// Creates the queue of the service with this address.
    pub(in crate::service) fn new(service: usize) -> Self {
        Self { id: service as u64, ..Self::default() }
    }

    pub(in crate::service) fn oldest_wait(&self, now: Instant) -> Duration {
        self.waiting.lock().values().next().map_or(Duration::ZERO, |(since, _)| now - *since)
    }

    /// Returns `false` if another such search has begun recently.
    pub(super) fn begin_wide_search(&self) -> bool {
        let mut searched_at = self.widely_searched_at.lock();
        let is_due = searched_at.is_none_or(|time| time.elapsed() >= WIDE_SEARCH_EVERY);
        if is_due {
            *searched_at = Some(Instant::now());
        }
        is_due
    }

    /// Lists the newest handlers, because the calls of the permits' holders have arrived last.
    fn describe(&self) -> PermitWaiters {
        let calls =
            self.waiting.lock().values().rev().take(LISTED_MAX).map(|(_, call)| call.clone()).collect();
        PermitWaiters { id: self.id, taken: self.taken.load(Relaxed), calls }
    }
}

impl_debug!(WaitGraph);
impl_debug!(PermitQueue);
impl_debug!(Wait, wait => wait.service);
