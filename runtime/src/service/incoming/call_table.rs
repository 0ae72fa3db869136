//! The queued and running calls of one channel, indexed by call id so that the caller can cancel them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{Ordering::Acquire, fence},
    },
};

use crate::call::Cancel;

/// One slot per call id. Ids are small, because callers reuse them.
#[derive(Debug, Default)]
pub(crate) struct CallTable {
    slots: Vec<CallSlot>,
    /// How many slots are taken.
    taken: usize,
    /// The calls whose ids are at least [`SLOTS_MAX`].
    overflow: BTreeMap<u32, Arc<Cancel>>,
}

#[derive(Clone, Debug, Default)]
struct CallSlot {
    /// The cancellation flag of the current or previous call. The next call reuses it.
    cancel: Option<Arc<Cancel>>,
    is_taken: bool,
}

/// Once no call is in flight, a table with more slots than this is freed.
const SLOTS_KEPT: usize = 256;
/// Maximum slots. Higher ids go into a map, so that one call cannot allocate a large table.
const SLOTS_MAX: usize = 4096;

impl CallTable {
    /// Registers a call. Returns `None` if its id is in use or not below `limit`, which is a protocol
    /// violation.
    #[inline]
    pub(crate) fn enter(&mut self, call: u32, limit: usize) -> Option<Arc<Cancel>> {
        let at = usize::try_from(call).ok().filter(|at| *at < limit)?;
        if self.slots.len() <= at {
            if at >= SLOTS_MAX {
                return self.enter_overflow(call);
            }
            self.slots.resize_with(at + 1, CallSlot::default);
        }
        let slot = self.slots.get_mut(at).filter(|slot| !slot.is_taken)?;
        slot.is_taken = true;
        self.taken += 1;
        if !slot.cancel.as_ref().is_some_and(is_reusable) {
            slot.cancel = None;
        }
        Some(Arc::clone(slot.cancel.get_or_insert_default()))
    }

    #[cold]
    fn enter_overflow(&mut self, call: u32) -> Option<Arc<Cancel>> {
        let is_free = !self.overflow.contains_key(&call);
        is_free.then(|| Arc::clone(self.overflow.entry(call).or_default()))
    }

    #[cold]
    fn leave_overflow(&mut self, call: u32) {
        self.overflow.remove(&call);
    }

    /// Frees the slot of a call whose response was sent.
    #[inline]
    pub(crate) fn leave(&mut self, call: u32) {
        if let Some(slot) = self.slots.get_mut(call as usize).filter(|slot| slot.is_taken) {
            slot.is_taken = false;
            self.taken -= 1;
            if self.taken == 0 && self.slots.len() > SLOTS_KEPT {
                self.slots = Vec::new();
            }
        } else {
            self.leave_overflow(call);
        }
    }

    /// Whether no call is queued or running.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.taken == 0 && self.overflow.is_empty()
    }

    /// The cancellation flag of a call that is queued or running.
    pub(crate) fn flag(&self, call: u32) -> Option<Arc<Cancel>> {
        match self.slots.get(call as usize).filter(|slot| slot.is_taken) {
            Some(slot) => slot.cancel.clone(),
            None => self.overflow.get(&call).cloned(),
        }
    }

    /// The cancellation flags of all calls that are queued or running.
    pub(crate) fn into_flags(self) -> impl Iterator<Item = Arc<Cancel>> {
        let in_slots = self.slots.into_iter().filter(|slot| slot.is_taken).filter_map(|slot| slot.cancel);
        in_slots.chain(self.overflow.into_values())
    }
}

/// Whether the flag is unset, and the previous call's handler has dropped its reference to the flag.
#[inline]
fn is_reusable(cancel: &Arc<Cancel>) -> bool {
    let is_unshared = Arc::strong_count(cancel) == 1;
    // Synchronize with the previous holder, which may have set the flag just before dropping it.
    fence(Acquire);
    is_unshared && !cancel.is_cancelled()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_high_id_allocates_no_slots() {
        let mut table = CallTable::default();
        let flag = table.enter(30_000, 32_768).unwrap();
        assert!(table.slots.is_empty() && !table.is_empty());
        assert!(table.enter(30_000, 32_768).is_none());
        assert!(Arc::ptr_eq(&flag, &table.flag(30_000).unwrap()));
        table.leave(30_000);
        assert!(table.is_empty());
    }

    #[test]
    fn a_flag_is_not_reused_while_it_is_set_or_held_by_an_earlier_handler() {
        let mut table = CallTable::default();
        let held = table.enter(0, 1).unwrap();
        table.leave(0);
        let next = table.enter(0, 1).unwrap();
        held.cancel();
        assert!(!next.is_cancelled());
        next.cancel();
        drop(next);
        table.leave(0);
        assert!(!table.enter(0, 1).unwrap().is_cancelled());
    }
}
