//! A set of tasks waiting for the same event.

use std::{
    collections::BTreeMap,
    task::{Poll, Waker},
};

/// The wakers, in the order in which their tasks started waiting.
#[derive(Debug, Default)]
pub(super) struct WaitQueue(BTreeMap<WaitId, Waker>);

/// Identifies one waiter within a session. A task may have several waiters, and cancel them individually.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitId(pub(super) u64);

/// A waiter's id and its task's waker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter<'a> {
    pub(super) id: WaitId,
    pub(super) waker: &'a Waker,
}

// === impl WaitQueue ===

impl WaitQueue {
    pub(super) fn wait<T>(&mut self, Waiter { id, waker }: Waiter<'_>) -> Poll<T> {
        self.0.entry(id).and_modify(|known| known.clone_from(waker)).or_insert_with(|| waker.clone());
        Poll::Pending
    }

    pub(super) fn forget(&mut self, id: WaitId) {
        self.0.remove(&id);
    }

    pub(super) fn wake(&mut self, woken: &mut Vec<Waker>) {
        woken.extend(std::mem::take(&mut self.0).into_values());
    }
}

// === impl Waiter ===

#[cfg(any(test, feature = "__fuzzing"))]
impl Waiter<'static> {
    /// A waiter with a no-op waker.
    pub(super) fn noop() -> Self {
        Self { id: WaitId::default(), waker: Waker::noop() }
    }
}
