//! Takes calls that wait in their handlers, such as long polls, out of a crowded queue.
//!
//! A call that starts to wait while over half of the slots are taken is *parked*: it gives its slot back, and counts
//! against the limit `service.waiting`. Below that limit, waiting calls therefore never keep more than half of the slots.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Inbox;
use crate::limit::Limiter;

/// How long a handler waits before it is parked. This is well below the time that a new call waits for a slot.
const PARK_AFTER: Duration = Duration::from_millis(10);
/// A method that gets larger arguments from other nodes is not parked, so that its queue still bounds their memory.
pub(crate) const PARKED_ARGUMENT_BYTES_MAX: usize = 16 << 10;
/// How long that lasts after the latest such call.
const LARGE_FOR: Duration = Duration::from_secs(1);

/// The named limits of a service's inbox.
pub(super) struct InboxLimits {
    pub(super) queue: Limiter,
    waiting: Limiter,
    parked: AtomicUsize,
    /// By method, the time until which its arguments count as large.
    large_until: Mutex<Vec<Instant>>,
}

/// The place of a call whose handler runs in its own task. Dropping it releases the place.
pub(crate) struct OccupiedSlot {
    inbox: Arc<Inbox>,
    method: usize,
    is_parked: bool,
}

impl Inbox {
    /// Makes the inbox report its refusals to `queue`, and park as many calls as `waiting` allows.
    pub(crate) fn with_limits(mut self, queue: Limiter, waiting: Limiter) -> Self {
        self.limits = Some(Box::new(InboxLimits {
            queue,
            waiting,
            parked: AtomicUsize::new(0),
            large_until: Mutex::default(),
        }));
        self
    }

    /// Records a call whose arguments exceed [`PARKED_ARGUMENT_BYTES_MAX`].
    #[cold]
    pub(crate) fn note_large_call(&self, method: usize, now: Instant) {
        let Some(limits) = &self.limits else { return };
        let mut large_until = limits.large_until.lock();
        if large_until.len() <= method {
            large_until.resize(method + 1, now);
        }
        large_until[method] = now + LARGE_FOR;
    }

    pub(crate) fn parked(&self) -> usize {
        self.limits.as_ref().map_or(0, |limits| limits.parked.load(Relaxed))
    }

    /// The limit on parked calls while there are any, and otherwise 0.
    pub(crate) fn parking_capacity(&self) -> usize {
        self.limits.as_ref().filter(|_| self.parked() > 0).map_or(0, |limits| limits.waiting.max())
    }
}

impl OccupiedSlot {
    /// Takes over a slot that the call holds.
    pub(crate) const fn new(inbox: Arc<Inbox>, method: usize) -> Self {
        Self { inbox, method, is_parked: false }
    }

    /// Call this when the handler or its deferred reply starts to wait. Cancel safe.
    pub(crate) async fn park_if_crowded(&mut self) {
        let inbox = &*self.inbox;
        let Some(limits) = inbox.limits.as_ref().filter(|_| !self.is_parked) else { return };
        let max = limits.waiting.max();
        if max == 0 || inbox.occupied() <= inbox.capacity / 2 {
            return;
        }
        if limits.large_until.lock().get(self.method).is_some_and(|until| Instant::now() < *until) {
            return;
        }
        sleep(PARK_AFTER).await;
        let add_one = |parked: usize| (parked < max).then_some(parked + 1);
        self.is_parked = limits.parked.try_update(Relaxed, Relaxed, add_one).is_ok();
        if self.is_parked {
            inbox.release(1);
        } else {
            limits.waiting.report();
        }
    }
}

impl Drop for OccupiedSlot {
    fn drop(&mut self) {
        match &self.inbox.limits {
            Some(limits) if self.is_parked => {
                limits.parked.fetch_sub(1, Relaxed);
            }
            _ => self.inbox.release(1),
        }
    }
}
