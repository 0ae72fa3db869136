//! Tasks that wait for the same thing.

use std::{
    collections::BTreeMap,
    task::{Poll, Waker},
};

/// The tasks, in the order in which they began to wait.
#[derive(Debug, Default)]
pub(super) struct Waiting(BTreeMap<WaitId, Waker>);

/// Tells the waits of a session apart. A task may have several waits, and give up one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitId(pub(super) u64);

/// A wait, and the waker of its task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter<'a> {
    pub(super) id: WaitId,
    pub(super) waker: &'a Waker,
}

// === impl Waiting ===

impl Waiting {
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
    /// A wait that wakes no task.
    pub(super) fn idle() -> Self {
        Self { id: WaitId::default(), waker: Waker::noop() }
    }
}
