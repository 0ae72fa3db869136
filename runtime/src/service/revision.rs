//! Notifies watchers when the state of a service changes.
//!
//! Without watchers, a change needs only one atomic load. A watcher marks the revision that it has seen, and
//! only the first change after that creates a new revision.

use std::sync::{
    Arc,
    atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Relaxed, SeqCst},
        fence,
    },
};

use tokio::sync::Notify;

use crate::task;

/// The revision bit that is set once a watcher has seen the revision.
const SEEN: u64 = 1;

/// A handle that signals a change of a service from outside a handler. See
/// [`Context::change_signal`](crate::Context::change_signal). Cheap to clone.
#[derive(Clone, Debug)]
pub struct ChangeSignal(pub(super) Arc<StateChanges>);

/// The revision of a service on this node. The entities of a service share one revision.
#[derive(Debug, Default)]
pub(crate) struct Revision {
    /// The revision number, with [`SEEN`] as its lowest bit. The number and the bit share one atomic word, so
    /// that both are read and written together.
    number: AtomicU64,
    /// Notified when the revision number increases.
    advanced: Notify,
}

/// Tracks the changes of a service, or of one entity activation.
#[derive(Debug, Default)]
pub(crate) struct StateChanges {
    revision: Arc<Revision>,
    /// Whether the state belongs to an entity and is unchanged since the factory created it.
    is_fresh_entity: AtomicBool,
}

/// A guard that is dropped together with a service's state, and then signals the loss of that state as a
/// change.
#[derive(Debug)]
pub(super) struct StateLoss(pub(super) Arc<StateChanges>);

impl ChangeSignal {
    /// As [`Context::changed`](crate::Context::changed). Call it after the change is made.
    pub fn changed(&self) {
        self.0.report_from_outside();
    }
}

impl Revision {
    /// Returns the current revision and marks it as seen, so that the next change creates a new one.
    pub(crate) fn see(&self) -> u64 {
        let number = self.number.fetch_or(SEEN, SeqCst) | SEEN;
        // Pairs with the fence in `report_from_outside`.
        fence(SeqCst);
        number
    }

    /// Waits until the revision is not `seen`. Cancel safe.
    pub(crate) async fn differs_from(&self, seen: u64) {
        task::until(&self.advanced, || self.number.load(SeqCst) != seen).await;
    }

    #[cold]
    #[inline(never)]
    fn advance(&self) {
        let next = |number: u64| (number & SEEN != 0).then(|| number.wrapping_add(1));
        if self.number.try_update(SeqCst, SeqCst, next).is_ok() {
            self.advanced.notify_waiters();
        }
    }
}

impl StateChanges {
    /// Creates the tracker for a new activation of one of this service's entities.
    pub(super) fn of_entity(&self) -> Self {
        Self { revision: Arc::clone(&self.revision), is_fresh_entity: AtomicBool::new(true) }
    }

    pub(super) const fn revision(&self) -> &Arc<Revision> {
        &self.revision
    }

    /// Reports a change that the actor has made. A relaxed load suffices: a watcher sets [`SEEN`] before it
    /// queues the call that reads the state. If that call ran before the change, the queue guarantees that
    /// this load sees the bit.
    #[inline]
    pub(super) fn made(&self) {
        self.is_fresh_entity.store(false, Relaxed);
        if self.revision.number.load(Relaxed) & SEEN != 0 {
            self.revision.advance();
        }
    }

    /// Marks the state as changed without notifying watchers yet. [`StateLoss`] notifies them when the state
    /// is dropped.
    pub(super) fn record_before_loss(&self) {
        self.is_fresh_entity.store(false, Relaxed);
    }

    /// Reports a change made outside the actor. It needs a fence, because no queue orders it with the
    /// watchers' reads.
    pub(super) fn report_from_outside(&self) {
        fence(SeqCst);
        self.made();
    }
}

// === impl StateLoss ===

impl Drop for StateLoss {
    fn drop(&mut self) {
        // Do not report an unchanged entity, which has the same state when it is reactivated. A report would
        // make watchers read again, and so reactivate the entity after every passivation.
        if !self.0.is_fresh_entity.load(Relaxed) {
            self.0.report_from_outside();
        }
    }
}
