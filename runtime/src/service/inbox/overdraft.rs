//! Admits an actor's one-way sends to itself without a slot. They could wait for one forever, because only that actor
//! frees slots.
//!
//! Every finished call releases a slot, even if it did not hold one. So an overdrawn send carries a guard that
//! takes one slot back when the send is dropped.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use tokio::sync::Semaphore;

use crate::call::{Failure, Labels, Reason};

/// Maximum unfinished sends without a slot, for a service and all its entities. Further ones are *not sent: overloaded*.
const OVERDRAFT_MAX: usize = 131_072;

/// The sends of a service that have no slot.
#[derive(Debug)]
pub(in crate::service) struct Overdraft {
    slots: Arc<Semaphore>,
    sends: AtomicUsize,
    /// The slots that could not be taken back, because none was free.
    owed: AtomicUsize,
}

/// Counts one send until it is dropped.
#[derive(Debug)]
struct OverdrawnSend(Arc<Overdraft>);

impl Overdraft {
    pub(super) const fn new(slots: Arc<Semaphore>) -> Self {
        Self { slots, sends: AtomicUsize::new(0), owed: AtomicUsize::new(0) }
    }

    /// Admits the send with these labels. It then counts as holding a slot.
    ///
    /// # Errors
    /// The limit is reached.
    pub(in crate::service) fn admit(self: &Arc<Self>, labels: &mut Labels) -> Result<(), Failure> {
        let add_one = |sends: usize| (sends < OVERDRAFT_MAX).then_some(sends + 1);
        if self.sends.try_update(Relaxed, Relaxed, add_one).is_err() {
            let detail = format!(
                "the service has {OVERDRAFT_MAX} unfinished sends to itself beyond its queue; send fewer at once, and \
                 let their handlers send the rest"
            );
            return Err(Failure::not_sent(Reason::Overloaded, detail));
        }
        labels.set_overdraft(Arc::new(OverdrawnSend(Arc::clone(self))));
        Ok(())
    }

    pub(in crate::service) fn sends(&self) -> usize {
        self.sends.load(Relaxed)
    }

    /// The limit on overdrawn sends while there are any, and otherwise 0.
    pub(in crate::service) fn capacity(&self) -> usize {
        if self.sends() > 0 { OVERDRAFT_MAX } else { 0 }
    }

    /// Takes the slots that are owed from `released`, and returns the rest.
    #[inline]
    pub(super) fn repay(&self, released: usize) -> usize {
        if self.owed.load(Relaxed) == 0 {
            return released;
        }
        let owed = self.owed.update(Relaxed, Relaxed, |owed| owed.saturating_sub(released));
        released.saturating_sub(owed)
    }
}

impl Drop for OverdrawnSend {
    fn drop(&mut self) {
        let Overdraft { slots, sends, owed } = &*self.0;
        if slots.forget_permits(1) == 0 {
            owed.fetch_add(1, Relaxed);
        }
        sends.fetch_sub(1, Relaxed);
    }
}
