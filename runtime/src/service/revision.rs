//! Tells watchers that the state of a service has changed.
//!
//! A change costs one load while nobody watches. A watcher marks the revision that it has seen, and
//! only the first change after that makes a new revision.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
            fence,
        },
    },
};

use tokio::sync::Notify;

/// The bit of a revision that says that a watcher has seen it.
const SEEN: u64 = 1;

/// Says that a service has changed, from outside of a handler: see
/// [`Context::change_signal`](crate::Context::change_signal). Cheap to clone.
#[derive(Clone, Debug)]
pub struct ChangeSignal(pub(super) Arc<StateChanges>);

/// The revision of a service on this node. The entities of a service share one revision.
#[derive(Debug, Default)]
pub(crate) struct Revision {
    /// The number and [`SEEN`] are one word, so that no change falls between the two.
    number: AtomicU64,
    renewed: Notify,
}

/// The changes of a service, or of one life of an entity.
#[derive(Debug, Default)]
pub(crate) struct StateChanges {
    revision: Arc<Revision>,
    /// Whether the state is that of an entity, and still as the factory made it.
    is_fresh_entity: AtomicBool,
}

/// Reports the loss of a state when it is dropped.
#[derive(Debug)]
pub(super) struct StateLoss(pub(super) Arc<StateChanges>);

impl ChangeSignal {
    /// As [`Context::changed`](crate::Context::changed). Call it after the change is made.
    pub fn changed(&self) {
        self.0.made_elsewhere();
    }
}

impl Revision {
    /// The present revision. The next change makes another one.
    pub(crate) fn see(&self) -> u64 {
        let number = self.number.fetch_or(SEEN, SeqCst) | SEEN;
        // Pairs with the fence in `made_elsewhere`.
        fence(SeqCst);
        number
    }

    /// Waits until the revision is not `seen`. Cancel safe.
    pub(crate) async fn differs_from(&self, seen: u64) {
        loop {
            let mut renewed = pin!(self.renewed.notified());
            renewed.as_mut().enable();
            if self.number.load(SeqCst) != seen {
                return;
            }
            renewed.await;
        }
    }

    #[cold]
    #[inline(never)]
    fn renew(&self) {
        let next = |number: u64| (number & SEEN != 0).then(|| number.wrapping_add(1));
        if self.number.fetch_update(SeqCst, SeqCst, next).is_ok() {
            self.renewed.notify_waiters();
        }
    }
}

impl StateChanges {
    /// The changes of a new life of one of this service's entities.
    pub(super) fn of_entity(&self) -> Self {
        Self { revision: Arc::clone(&self.revision), is_fresh_entity: AtomicBool::new(true) }
    }

    pub(super) const fn revision(&self) -> &Arc<Revision> {
        &self.revision
    }

    /// Reports a change that the actor has made. A read that missed the change passed the queue
    /// before it, so the queue orders the watcher's mark before this load.
    #[inline]
    pub(super) fn made(&self) {
        self.is_fresh_entity.store(false, Relaxed);
        if self.revision.number.load(Relaxed) & SEEN != 0 {
            self.revision.renew();
        }
    }

    /// Notes a change that the loss of the state is about to report.
    pub(super) fn made_before_loss(&self) {
        self.is_fresh_entity.store(false, Relaxed);
    }

    /// Reports a change that was made beside the actor, where no queue orders it with reads.
    pub(super) fn made_elsewhere(&self) {
        fence(SeqCst);
        self.made();
    }
}

// === impl StateLoss ===

impl Drop for StateLoss {
    fn drop(&mut self) {
        // The next life of an unchanged entity has the same state. Reporting its end would make
        // watchers read again, which would wake the entity each time that it is put away.
        if !self.0.is_fresh_entity.load(Relaxed) {
            self.0.made_elsewhere();
        }
    }
}
