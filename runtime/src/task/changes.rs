//! A change notifier that wakes waiting tasks.
//!
//! Tasks are woken in the order in which they started waiting. Tokio's `watch` wakes them in random order,
//! which a seeded simulation could not replay.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use tokio::sync::Notify;

/// Counts changes, and wakes the tasks that wait for the next one.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    count: AtomicU64,
    changed: Notify,
}

/// A subscription to changes.
#[derive(Debug)]
pub(crate) struct ChangeSubscription {
    changes: Arc<Changes>,
    /// The change count that this subscriber saw last.
    seen: u64,
}

impl Changes {
    /// Reports a change.
    pub(crate) fn bump(&self) {
        self.count.fetch_add(1, SeqCst);
        self.changed.notify_waiters();
    }

    /// The number of changes so far.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(SeqCst)
    }

    /// Waits for a condition, which is checked now and after each change. Cancel safe.
    pub(crate) async fn until(self: &Arc<Self>, is_met: impl Fn() -> bool) {
        let mut changes = self.follow();
        while !is_met() {
            changes.changed().await;
        }
    }

    /// Subscribes to future changes.
    pub(crate) fn follow(self: &Arc<Self>) -> ChangeSubscription {
        ChangeSubscription { changes: Arc::clone(self), seen: self.count.load(SeqCst) }
    }
}

impl ChangeSubscription {
    /// Waits for a change since the last call, or since the subscription was created.
    pub(crate) async fn changed(&mut self) {
        loop {
            let mut changed = pin!(self.changes.changed.notified());
            // Register first and check second, so that no change between the two is missed.
            changed.as_mut().enable();
            let count = self.changes.count.load(SeqCst);
            if count != self.seen {
                self.seen = count;
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_change_is_seen_once_and_none_is_missed() {
        let changes = Arc::<Changes>::default();
        let mut following = changes.follow();
        assert_eq!(following.changed().now_or_never(), None);
        changes.bump();
        changes.bump();
        assert_eq!(following.changed().now_or_never(), Some(()));
        assert_eq!(following.changed().now_or_never(), None);
        let (_, ()) = tokio::join!(following.changed(), async { changes.bump() });
    }
}
