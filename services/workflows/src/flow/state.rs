//! What a branch has seen so far. A replay computes the same from the journal.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
};

use crate::{ids::Lineage, journal::Outcome, stop::Stop};

/// A branch that goes on after this many cancelled operations is dropped, since it may be a loop that ignores errors.
pub(super) const CANCELLED_OPERATIONS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct BranchState {
    pub(crate) lineage: Lineage,
    cancelled_operations: AtomicUsize,
    is_abandoned: AtomicBool,
}

impl BranchState {
    pub(super) fn new(lineage: u64) -> Arc<Self> {
        Arc::new(Self {
            lineage: Lineage::new(lineage),
            cancelled_operations: 0.into(),
            is_abandoned: false.into(),
        })
    }

    pub(super) fn observe(&self, outcome: &Outcome) {
        self.lineage.add(outcome.error().is_some().into());
        self.cancelled_operations.fetch_add(outcome.is_cancelled().into(), Relaxed);
    }

    pub(super) fn ignores_cancellation(&self) -> bool {
        self.cancelled_operations.load(Relaxed) >= CANCELLED_OPERATIONS_MAX
    }

    /// Ends the branch when its code returns from this poll.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Relaxed);
    }

    /// Runs the code of the branch.
    pub(crate) fn unless_abandoned<T>(
        &self,
        mut code: Pin<&mut (impl Future<Output = Result<T, Stop>> + Send)>,
    ) -> impl Future<Output = Result<T, Stop>> + Send {
        poll_fn(move |cx| match code.as_mut().poll(cx) {
            Poll::Pending if self.is_abandoned.load(Relaxed) => Poll::Ready(Err(Stop::cancelled())),
            polled => polled,
        })
    }
}
