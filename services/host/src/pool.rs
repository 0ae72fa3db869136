//! The workers that offer one version of a service, and the choice among them.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{Failure, Outcome, Reason};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use crate::{
    frame::Invocation,
    worker::{CHECK_EVERY, Open, Running, Worker},
};

/// A call stops waiting for a worker this long before its deadline, so that its caller learns that it has not run.
const REPORT_TIME: Duration = Duration::from_millis(50);

/// A service or a consumer in one worker.
pub(crate) struct Offer {
    pub(crate) worker: Arc<Worker>,
    number: u64,
    pub(crate) concurrency: usize,
    /// The invocations that the worker has not answered.
    active: AtomicUsize,
    /// Cancelled when the worker withdraws the offer, or disconnects.
    pub(crate) withdrawn: CancellationToken,
    /// Tracks everything for which a withdrawal waits.
    pub(crate) uses: TaskTracker,
}

#[derive(Default)]
pub(crate) struct Pool {
    offers: Mutex<Vec<Arc<Offer>>>,
    /// Orders the calls that wait. Only the first one waits for `released`.
    queue: tokio::sync::Mutex<()>,
    released: Arc<Notify>,
    /// Set while the service stops, so that no call waits for a further worker.
    pub(crate) is_stopping: AtomicBool,
}

/// The right to send one invocation of an offer.
pub(crate) struct Slot {
    offer: Arc<Offer>,
    released: Option<Arc<Notify>>,
    /// Taken while the offer is in its pool, so that a withdrawal waits for the invocation.
    token: Option<TaskTrackerToken>,
}

impl Offer {
    pub(crate) fn new(worker: &Arc<Worker>, number: u64, concurrency: usize) -> Arc<Self> {
        let (worker, (active, withdrawn, uses)) = (Arc::clone(worker), Default::default());
        Arc::new(Self { worker, number, concurrency, active, withdrawn, uses })
    }

    /// Takes a slot without checking the concurrency limit.
    pub(crate) fn slot(self: &Arc<Self>) -> Slot {
        self.active.fetch_add(1, Relaxed);
        Slot { offer: Arc::clone(self), released: None, token: Some(self.uses.token()) }
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.withdrawn.is_cancelled()
    }

    /// Waits for the handlers of a withdrawn offer, and for their streams.
    pub(crate) async fn finished(&self) {
        self.uses.close();
        self.uses.wait().await;
    }
}

impl Pool {
    pub(crate) fn add(&self, offer: Arc<Offer>) {
        self.offers.lock().push(offer);
        self.released.notify_one();
    }

    pub(crate) fn remove(&self, offer: &Arc<Offer>) {
        self.offers.lock().retain(|other| !Arc::ptr_eq(other, offer));
    }

    /// Waits for a responsive worker with a free slot, and takes the least busy one.
    ///
    /// # Errors
    /// The deadline is near, or the service stops without a worker: *not executed*.
    pub(crate) async fn acquire(&self, deadline: Option<Instant>) -> Result<Slot, Failure> {
        if let Some(slot) = self.queue.try_lock().ok().and_then(|_first| self.try_acquire()) {
            return Ok(slot);
        }
        let refused = |reason, why| Failure::new(Outcome::NotExecuted, reason, why);
        let waiting = pin!(async {
            let _first = self.queue.lock().await;
            loop {
                if let Some(slot) = self.try_acquire() {
                    return Ok(slot);
                }
                let is_stopping = self.is_stopping.load(Relaxed);
                if is_stopping && !self.offers.lock().iter().any(|offer| offer.worker.is_responsive()) {
                    return Err(refused(Reason::Unavailable, "the service has no worker on this node"));
                }
                tokio::select! {
                    () = self.released.notified() => {}
                    () = sleep(CHECK_EVERY) => {}
                }
            }
        });
        let Some(deadline) = deadline else { return waiting.await };
        let late =
            |_| Err(refused(Reason::Overloaded, "no worker was free and responsive before the deadline"));
        timeout_at(deadline.checked_sub(REPORT_TIME).unwrap_or(deadline), waiting).await.unwrap_or_else(late)
    }

    fn try_acquire(&self) -> Option<Slot> {
        let mut offers = self.offers.lock();
        let load = |offer: &Offer| offer.active.load(Relaxed);
        let usable = offers
            .iter()
            .enumerate()
            .filter(|(_, it)| load(it) < it.concurrency && it.worker.is_responsive());
        let (index, offer) = usable.min_by_key(|(_, offer)| (offer.is_withdrawn(), load(offer)))?;
        let mut slot = offer.slot();
        slot.released = Some(Arc::clone(&self.released));
        // Equally busy workers take turns.
        offers[index..].rotate_left(1);
        Some(slot)
    }
}

impl Slot {
    pub(crate) fn worker(&self) -> &Arc<Worker> {
        &self.offer.worker
    }

    /// Sends the invocation with this id and these streams.
    ///
    /// # Errors
    /// The worker has exited: *not executed*.
    pub(crate) fn invoke(
        mut self,
        call: (u64, Open),
        invocation: &Invocation<'_>,
    ) -> Result<Running, Failure> {
        let (worker, number, token) = (Arc::clone(self.worker()), self.offer.number, self.token.take());
        worker.invoke(call, number, invocation, (Box::new(self), Box::new(token)))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.offer.active.fetch_sub(1, Relaxed);
        self.released.iter().for_each(|released| released.notify_one());
    }
}
