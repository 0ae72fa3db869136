//! Tracks the `&mut self` calls and jobs that block a service or its entities, and reports those that hang.
//!
//! A handler is tracked from its first wait, so one that finishes at once costs nothing.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{
    events::{self, EventLog, MeshEvent},
    report::HungHandler,
    task::{self, Owned},
    time::{duration::millis, rate_limit::RateLimit},
};

/// Interval at which a blocked service is checked for handlers that hang.
const HANG_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A handler hangs if it blocks its service at this many checks. A pause of the process counts as one.
const HUNG_AT_CHECK: u32 = 11;
/// Maximum burst of events about one service's hanging handlers. After it, one event per second is emitted.
const HANG_EVENTS: u32 = 16;

/// The blocking calls of one service and its entities.
#[derive(Debug)]
pub(crate) struct BlockingCalls {
    service: Arc<str>,
    /// See [`Server::exclusive_timeout`](crate::Server::exclusive_timeout).
    pub(super) timeout: Option<Duration>,
    events: Arc<EventLog>,
    event_limit: RateLimit,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By the address of the service or entity.
    calls: BTreeMap<usize, Tracked>,
    /// Runs until a check finds no call.
    watchdog: Option<Owned>,
}

#[derive(Debug)]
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
    pub(super) fn new(service: Arc<str>, timeout: Option<Duration>, events: Arc<EventLog>) -> Self {
        let event_limit = RateLimit::new(HANG_EVENTS, HANG_CHECK_EVERY);
        Self { service, timeout, events, event_limit, state: Mutex::default() }
    }

    pub(super) fn insert(self: &Arc<Self>, address: usize, key: Option<Arc<str>>, call: BlockingCall) {
        let mut state = self.state.lock();
        state.calls.insert(address, Tracked { call, key, checks: 0 });
        state.watchdog.get_or_insert_with(|| task::spawn(watch(Arc::downgrade(self))));
    }

    pub(super) fn remove(&self, address: usize) {
        self.state.lock().calls.remove(&address);
    }

    pub(super) fn get(&self, address: usize) -> Option<BlockingCall> {
        self.state.lock().calls.get(&address).map(|tracked| tracked.call)
    }

    /// The handler that has hung for the longest time, if any.
    pub(crate) fn hung(&self) -> Option<HungHandler> {
        let state = self.state.lock();
        let hung = state.calls.values().filter(|tracked| tracked.checks >= HUNG_AT_CHECK);
        let Tracked { call, key, .. } = hung.clone().min_by_key(|tracked| tracked.call.since)?;
        Some(HungHandler {
            service: self.service.to_string(),
            method: call.method.to_owned(),
            key: key.as_ref().map(events::why),
            for_ms: millis(call.since.elapsed()),
            has_started: call.runs,
            others: hung.count() as u64 - 1,
        })
    }

    /// Reports the handlers that have begun to hang. Returns whether there is a call to check again.
    fn check(&self) -> bool {
        let (mut state, mut hung) = (self.state.lock(), Vec::new());
        if state.calls.is_empty() {
            state.watchdog = None;
            return false;
        }
        for Tracked { call, key, checks } in state.calls.values_mut() {
            *checks = checks.saturating_add(1);
            hung.extend((*checks == HUNG_AT_CHECK).then(|| (key.clone(), *call)));
        }
        drop(state);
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
