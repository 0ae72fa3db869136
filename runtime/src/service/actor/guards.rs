//! What a running handler holds, and gives back however it ends: the state of the service, and
//! the count of one-way sends.

use std::sync::{Arc, atomic::AtomicBool};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::service::{CallScope, Contract, Mailbox, OneWays, actor::taken_batch::TakenBatch};

/// What the handlers of a service share until it stops or restarts.
pub(super) struct ServiceLife<C: Contract> {
    /// Notified when a `&self` handler has ended.
    pub(super) handler_ended: Notify,
    pub(super) has_panicked: AtomicBool,
    pub(super) actor: Mailbox,
    /// Where a turn of `&self` handlers leaves its batch for the actor, within the turn's first poll.
    pub(super) returned: Mutex<Option<TakenBatch<C>>>,
}

/// The access of a running `&self` handler to the state of the service.
pub(super) struct HandlerHold<C: Contract, H> {
    /// None only while the hold is dropped.
    pub(super) service: Option<Arc<H>>,
    pub(super) life: Arc<ServiceLife<C>>,
}

/// One-way sends whose handlers have begun. Those that are not handled when this is dropped are
/// reported as *unknown*.
pub(super) struct BegunOneWays<'a> {
    scope: &'a CallScope,
    pub(super) begun: u64,
    pub(super) handled: u64,
}

impl<C: Contract, H> Drop for HandlerHold<C, H> {
    fn drop(&mut self) {
        // Before the notification: whoever waits for it wants to be the only one with the state.
        self.service = None;
        self.life.handler_ended.notify_one();
    }
}

impl<'a> BegunOneWays<'a> {
    pub(super) const fn new(scope: &'a CallScope) -> Self {
        Self { scope, begun: 0, handled: 0 }
    }

    /// Reports the handled one-way sends to their sender.
    pub(super) fn report_handled(&mut self) {
        let handled = std::mem::take(&mut self.handled);
        self.begun -= handled;
        self.scope.finish_one_way(OneWays { handled, ..OneWays::default() });
    }
}

impl Drop for BegunOneWays<'_> {
    fn drop(&mut self) {
        let unknown = self.begun - self.handled;
        self.scope.finish_one_way(OneWays { handled: self.handled, refused: 0, unknown });
    }
}
