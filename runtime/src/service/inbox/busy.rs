//! The entities' inboxes that may have calls, so that a report need not visit every entity.

use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::service::Inbox;

/// The list is not pruned for its length below this many entries.
const PRUNED_FROM: usize = 256;

/// Only the entity manager adds and prunes.
#[derive(Debug, Default)]
pub(in crate::service) struct BusyInboxes(Mutex<Vec<Weak<Inbox>>>);

impl BusyInboxes {
    /// Lists an inbox that has just got a call.
    pub(in crate::service) fn add(&self, inbox: &Arc<Inbox>) {
        if inbox.is_listed.swap(true, Relaxed) {
            return;
        }
        let mut listed = self.0.lock();
        listed.push(Arc::downgrade(inbox));
        if listed.len() >= listed.capacity().max(PRUNED_FROM) {
            drop(listed);
            self.prune();
        }
    }

    /// Removes the idle inboxes.
    pub(in crate::service) fn prune(&self) {
        let mut listed = self.0.lock();
        listed.retain(|inbox| {
            let Some(inbox) = inbox.upgrade() else { return false };
            let queue = inbox.queue.lock();
            let is_busy = !queue.waiting.is_empty() || queue.current_batch.is_some();
            inbox.is_listed.store(is_busy, Relaxed);
            is_busy
        });
        let busy = listed.len();
        listed.shrink_to(busy);
        listed.reserve(busy);
    }

    /// How long the oldest call of any entity has waited.
    pub(in crate::service) fn oldest_wait(&self, now: Instant) -> Duration {
        let queued_at = |inbox: Arc<Inbox>| inbox.queue.lock().waiting.front().map(|batch| batch.queued_at);
        let oldest = self.0.lock().iter().filter_map(Weak::upgrade).filter_map(queued_at).min();
        oldest.map_or(Duration::ZERO, |since| now - since)
    }
}
