//! What all runs of a workflow share on one instance.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// How long an ended run stays by default.
const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The default limit for the operations in a journal.
const ENTRIES_MAX: usize = 10_000;
/// The default limit for their names, arguments and results.
const JOURNAL_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Settings {
    pub(crate) version: u32,
    pub(crate) retention: Duration,
    pub(crate) entries_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) dependencies: BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>,
    /// By the name and the concurrency limit of a step.
    permits: Mutex<BTreeMap<(String, usize), Weak<Semaphore>>>,
}

impl Settings {
    pub(crate) fn permits(&self, step: String, limit: usize) -> Arc<Semaphore> {
        let (mut all, key) = (self.permits.lock(), (step, limit));
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Names can contain ids, so unused ones have to go.
            if all.len().is_power_of_two() {
                all.retain(|_, permits| permits.strong_count() > 0);
            }
            let permits = Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)));
            all.insert(key, Arc::downgrade(&permits));
            permits
        })
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            version: 1,
            retention: RETENTION,
            entries_max: ENTRIES_MAX,
            bytes_max: JOURNAL_BYTES_MAX,
            dependencies: BTreeMap::new(),
            permits: Mutex::default(),
        }
    }
}
