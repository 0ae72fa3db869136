//! Tracks the `&mut self` calls and jobs that block a service or its entities, and reports those that hang.
//!
//! A handler is tracked from its first wait, so one that finishes at once costs nothing.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use crate::{
    events::{self, EventLog, MeshEvent},
    report::HungHandler,
    supervisor::TaskGroup,
    task::{self, Owned},
    time::{duration::millis, rate_limit::RateLimit},
};

/// Interval at which a blocked service is checked for handlers that hang.
const HANG_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A handler hangs if it blocks its service at this many checks. A pause of the process counts as one.
const HUNG_AT_CHECK: u32 = 11;
/// Maximum burst of events about one service's hanging handlers. After it, one event per second is emitted.
const HANG_EVENTS: u32 = 16;
/// The number of locks for a service's blocking calls. It is prime, so that aligned addresses spread evenly.
const BLOCKING_SHARDS: usize = 31;

/// The blocking calls of one service and its entities.
#[derive(Debug)]
pub(crate) struct BlockingCalls {
    service: Arc<str>,
    /// See [`Server::exclusive_timeout`](crate::Server::exclusive_timeout).
    pub(super) timeout: Option<Duration>,
    /// One permit for each handler that may [hold a thread](crate::Context::blocking).
    pub(super) threads: Semaphore,
    events: Arc<EventLog>,
    event_limit: RateLimit,
    /// Allocated for the first call.
    shards: OnceLock<Box<[Shard; BLOCKING_SHARDS]>>,
    /// Runs until a check finds no call.
    watchdog: Mutex<Option<Owned>>,
    /// The watchdogs of all services of the node.
    watchdogs: TaskGroup,
    /// Whether the watchdog is sure to check again. It changes only while `watchdog` is locked.
    is_watched: AtomicBool,
}

/// Calls by the address of their service or entity. Each shard has its own cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard(Mutex<BTreeMap<usize, Tracked>>);

#[derive(Clone, Debug)]
struct Tracked {
    call: BlockingCall,
    key: Option<Arc<str>>,
    checks: u32,
}

/// A `&mut self` call that is blocking all other calls of its service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockingCall {
    pub(crate) method: &'static str,
    pub(crate) since: Instant,
    /// `false` while the call is still waiting for `&self` handlers to finish.
    pub(crate) runs: bool,
}

impl BlockingCalls {
    pub(super) fn new(
        service: Arc<str>,
        timeout: Option<Duration>,
        threads: usize,
        events: Arc<EventLog>,
        watchdogs: TaskGroup,
    ) -> Self {
        let event_limit = RateLimit::new(HANG_EVENTS, HANG_CHECK_EVERY);
        let (shards, watchdog, is_watched) = Default::default();
        let threads = Semaphore::new(threads);
        Self { service, timeout, threads, events, event_limit, shards, watchdog, watchdogs, is_watched }
    }

    pub(super) fn insert(self: &Arc<Self>, address: usize, key: Option<Arc<str>>, call: BlockingCall) {
        self.shards.get_or_init(Box::default)[address % BLOCKING_SHARDS]
            .0
            .lock()
            .insert(address, Tracked { call, key, checks: 0 });
        if !self.is_watched.load(Relaxed) {
            let mut watchdog = self.watchdog.lock();
            watchdog.get_or_insert_with(|| {
                let calls = Arc::downgrade(self);
                task::spawn(self.watchdogs.supervise(move || watch(Weak::clone(&calls))))
            });
            self.is_watched.store(true, Relaxed);
        }
    }

    pub(super) fn remove(&self, address: usize) {
        if let Some(shard) = self.shards().get(address % BLOCKING_SHARDS) {
            shard.0.lock().remove(&address);
        }
    }

    pub(super) fn get(&self, address: usize) -> Option<BlockingCall> {
        self.shards().get(address % BLOCKING_SHARDS)?.0.lock().get(&address).map(|tracked| tracked.call)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shards().iter().all(|shard| shard.0.lock().is_empty())
    }

    fn shards(&self) -> &[Shard] {
        self.shards.get().map_or(&[], |shards| shards.as_slice())
    }

    /// The handler that has hung for the longest time, if any.
    pub(crate) fn hung(&self) -> Option<HungHandler> {
        let mut hung = Vec::new();
        for shard in self.shards() {
            hung.extend(shard.0.lock().values().filter(|tracked| tracked.checks >= HUNG_AT_CHECK).cloned());
        }
        let Tracked { call, key, .. } = hung.iter().min_by_key(|tracked| tracked.call.since)?;
        Some(HungHandler {
            service: self.service.to_string(),
            method: call.method.to_owned(),
            key: key.as_ref().map(events::why),
            for_ms: millis(call.since.elapsed()),
            has_started: call.runs,
            others: hung.len() as u64 - 1,
        })
    }

    /// Reports the handlers that have begun to hang. Returns whether there is a call to check again.
    fn check(&self) -> bool {
        let (mut watchdog, mut hung) = (self.watchdog.lock(), Vec::new());
        // A call that the scan misses locks its shard afterwards, and so sees this.
        self.is_watched.store(false, Relaxed);
        if self.is_empty() {
            *watchdog = None;
            return false;
        }
        self.is_watched.store(true, Relaxed);
        drop(watchdog);
        for shard in self.shards() {
            for Tracked { call, key, checks } in shard.0.lock().values_mut() {
                *checks = checks.saturating_add(1);
                hung.extend((*checks == HUNG_AT_CHECK).then(|| (key.clone(), *call)));
            }
        }
        for (key, call) in hung {
            self.events.emit_limited(&self.event_limit, || MeshEvent::HandlerHung {
                service: self.service.to_string(),
                method: call.method.to_owned(),
                key: key.map(events::why).unwrap_or_default(),
                for_ms: millis(call.since.elapsed()),
            });
        }
        true
    }
}

async fn watch(calls: Weak<BlockingCalls>) {
    sleep(HANG_CHECK_EVERY).await;
    while calls.upgrade().is_some_and(|calls| calls.check()) {
        sleep(HANG_CHECK_EVERY).await;
    }
}
