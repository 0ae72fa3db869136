//! Groups the tasks of a simulated node into one process, which a test can pause.
//!
//! A task belongs to the process of the task that spawned it. ractor spawns its own tasks, so actors store
//! their process and run their handlers in it.

use std::{
    cell::RefCell,
    mem::{self, DropGuard},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use pin_project_lite::pin_project;

/// The process of a simulated node. The default represents the real process, and has no effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct Process(Option<Arc<Pause>>);

#[derive(Debug, Default)]
struct Pause {
    /// Whether the process is paused. Written only while `deferred` is locked.
    is_active: AtomicBool,
    /// The tasks that were woken during the pause, in order.
    deferred: Mutex<Vec<Waker>>,
}

pin_project! {
    /// Work that advances only while its process runs.
    pub(crate) struct InProcess<F> {
        process: Process,
        #[pin]
        work: F,
    }
}

thread_local! {
    static CURRENT: RefCell<Process> = const { RefCell::new(Process(None)) };
}

impl Process {
    pub(crate) fn simulated() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) const fn is_simulated(&self) -> bool {
        self.0.is_some()
    }

    /// The process of the running code.
    pub(crate) fn current() -> Self {
        // Fall back to the real process during thread exit, when the thread-local is gone.
        CURRENT.try_with(|current| current.borrow().clone()).unwrap_or_default()
    }

    /// Lets `work` and the tasks that it spawns advance only while this process runs.
    #[inline]
    pub(crate) fn run<F>(&self, work: F) -> InProcess<F> {
        InProcess { process: self.clone(), work }
    }

    pub(crate) fn pause(&self) {
        if let Some(pause) = &self.0 {
            let _lock = pause.deferred.lock();
            pause.is_active.store(true, Relaxed);
        }
    }

    pub(crate) fn resume(&self) {
        let Some(pause) = &self.0 else { return };
        let deferred = {
            let mut deferred = pause.deferred.lock();
            pause.is_active.store(false, Relaxed);
            mem::take(&mut *deferred)
        };
        deferred.into_iter().for_each(Waker::wake);
    }

    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.0.as_ref().is_some_and(|pause| pause.is_active.load(Relaxed))
    }

    /// Schedules the task to be woken when the pause ends. Returns `false` if the pause has already ended.
    #[cold]
    fn defer(&self, task: &Waker) -> bool {
        let Some(pause) = &self.0 else { return false };
        let mut deferred = pause.deferred.lock();
        self.is_paused().then(|| deferred.push(task.clone())).is_some()
    }

    #[inline]
    fn swap_with_current(&mut self) {
        CURRENT.with_borrow_mut(|current| mem::swap(current, self));
    }
}

// === impl InProcess ===

impl<F: Future> Future for InProcess<F> {
    type Output = F::Output;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if this.process.is_paused() && this.process.defer(cx.waker()) {
            return Poll::Pending;
        }
        let _entered = this.process.0.is_some().then(|| {
            this.process.swap_with_current();
            // Restores the previous current process.
            DropGuard::new(this.process, Process::swap_with_current)
        });
        this.work.poll(cx)
    }
}
