//! An I/O task: a future that the scheduler polls, and that the awaiting tokio task owns.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{
        Arc, Weak,
        atomic::{
            AtomicBool, AtomicU8,
            Ordering::{AcqRel, Relaxed},
        },
    },
    task::{Context, Wake, Waker},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Scheduler;

/// The task is in the queue, or goes there after the current poll.
const WOKEN: u8 = 1;
/// A runner is polling the task.
const POLLING: u8 = 2;
/// The owner has dropped the task.
const CANCELLED: u8 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The task calls no code of the program, and continues during a stall.
    Session,
    /// The task runs only on the program's workers.
    Channel,
}

pub(super) struct Task {
    pub(super) kind: Kind,
    scheduler: Weak<Scheduler>,
    state: AtomicU8,
    /// Whether the task was polled since the watchdog's last check.
    was_polled: AtomicBool,
    /// `None` once the task has finished or was cancelled. `state` ensures that the lock is never contended.
    work: Mutex<Option<BoxFuture<'static, ()>>>,
}

/// Cancels a task when dropped.
struct Owner(Arc<Task>);

/// Runs `work` on `scheduler`. The tokio task that awaits this owns the work, so aborting that task or
/// shutting down its runtime drops the work, as it would without the scheduler.
pub(super) async fn run<T: Send + 'static>(
    scheduler: Arc<Scheduler>,
    kind: Kind,
    work: BoxFuture<'static, T>,
) -> T {
    let (done, result) = oneshot::channel();
    let work = AssertUnwindSafe(work).catch_unwind().map(|result| drop(done.send(result)));
    let owner = Owner(Arc::new(Task {
        kind,
        scheduler: Arc::downgrade(&scheduler),
        state: AtomicU8::new(0),
        was_polled: AtomicBool::new(false),
        work: Mutex::new(Some(Box::pin(work))),
    }));
    if kind == Kind::Session {
        scheduler.queue.lock().add_session(&owner.0);
    }
    owner.0.wake_by_ref();
    match result.await {
        Ok(Ok(output)) => output,
        Ok(Err(panic)) => resume_unwind(panic),
        Err(_dropped) => panic!("an I/O task panicked in its destructor"),
    }
}

impl Task {
    /// Polls a task that was taken from the queue. Returns it if it was woken during the poll.
    pub(super) fn poll(self: Arc<Self>) -> Option<Arc<Self>> {
        if self.state.fetch_xor(WOKEN | POLLING, AcqRel) & CANCELLED != 0 {
            return None;
        }
        let waker = Waker::from(Arc::clone(&self));
        let poll = || {
            let cx = &mut Context::from_waker(&waker);
            self.work.lock().as_mut().is_some_and(|work| work.as_mut().poll(cx).is_pending())
        };
        if !catch_unwind(AssertUnwindSafe(poll)).unwrap_or(false) {
            // `POLLING` stays set, so the task is never queued again.
            self.drop_work();
            return None;
        }
        let state = self.state.fetch_and(!POLLING, AcqRel);
        if state & CANCELLED != 0 {
            self.drop_work();
        }
        (state == WOKEN | POLLING).then_some(self)
    }

    /// Records a poll for the watchdog. Returns whether it is the first since [`Self::forget_polled`].
    pub(super) fn mark_polled(&self) -> bool {
        !self.was_polled.load(Relaxed) && !self.was_polled.swap(true, Relaxed)
    }

    pub(super) fn forget_polled(&self) {
        self.was_polled.store(false, Relaxed);
    }

    /// Drops the future. A panic in its destructor must not end the runner, and the panic hook reports it.
    fn drop_work(&self) {
        let work = self.work.lock().take();
        drop(catch_unwind(AssertUnwindSafe(|| drop(work))));
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, AcqRel) == 0
            && let Some(scheduler) = self.scheduler.upgrade()
        {
            scheduler.push(Arc::clone(self));
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        // If a runner is polling the task, that runner drops the future.
        if self.0.state.fetch_or(CANCELLED, AcqRel) & POLLING == 0 {
            self.0.drop_work();
        }
    }
}
