//! Drop guards of a running handler: one releases the service state, and one reports the outcomes of one-way
//! sends.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::service::{
    CallScope, OneWays,
    actor::{handlers::AnyState, taken_batch::TakenBatch},
    incarnation::Incarnation,
};

/// State shared by a service's handlers until the service stops or restarts.
pub(super) struct RunState {
    /// Notified when a `&self` handler has finished.
    pub(super) handler_ended: Notify,
    pub(super) has_panicked: AtomicBool,
    /// The number of `&self` own turns that are running.
    pub(super) own_readers: AtomicUsize,
    pub(super) incarnation: Arc<Incarnation>,
    /// The calls of the current batch that have not started yet. The future that runs `&self` handlers (a
    /// [turn](super::shared_turn)) stores them here when it is first polled, and the actor then takes them
    /// back.
    pub(super) remaining_batch: Mutex<Option<TakenBatch>>,
}

/// A running `&self` handler's reference to the service state.
pub(super) struct SharedStateGuard {
    /// `None` only during `drop`.
    pub(super) service: Option<Arc<AnyState>>,
    pub(super) run_state: Arc<RunState>,
}

/// One-way sends whose handlers have started. Any still unhandled on drop are reported as *unknown*.
pub(super) struct StartedOneWays<'a> {
    scope: &'a CallScope,
    /// The number of started sends that have not been reported to the sender yet.
    pub(super) started: u64,
    /// How many of the `started` sends have been handled.
    pub(super) handled: u64,
}

impl RunState {
    /// Gives the rest of its batch back to the actor.
    #[inline(always)]
    pub(super) fn return_batch(&self, taken: TakenBatch) {
        if !taken.is_split {
            *self.remaining_batch.lock() = Some(taken);
        }
    }
}

impl SharedStateGuard {
    #[inline]
    pub(super) fn state(&self) -> &AnyState {
        self.service.as_deref().expect("the guard must hold the state until it is dropped")
    }
}

impl Drop for SharedStateGuard {
    fn drop(&mut self) {
        // Release the state before notifying, because the waiter needs exclusive access.
        self.service = None;
        self.run_state.handler_ended.notify_one();
    }
}

impl<'a> StartedOneWays<'a> {
    pub(super) const fn new(scope: &'a CallScope) -> Self {
        Self { scope, started: 0, handled: 0 }
    }

    /// Reports the handled one-way sends to their sender.
    pub(super) fn report_handled(&mut self) {
        let handled = std::mem::take(&mut self.handled);
        self.started -= handled;
        self.scope.finish_one_way(OneWays { handled, ..OneWays::default() });
    }
}

impl Drop for StartedOneWays<'_> {
    fn drop(&mut self) {
        let unknown = self.started - self.handled;
        self.scope.finish_one_way(OneWays { handled: self.handled, refused: 0, unknown });
    }
}
