//! The keys that an instance has written since its catalog last asked.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

/// Maximum written keys that an instance remembers for a catalog. Beyond it, all keys count as written.
const WRITTEN_KEYS_MAX: usize = 100_000;

/// It records nothing before the first [`take`](Self::take). `None` stands for all keys.
#[derive(Default)]
pub(in crate::durable) struct Written(OnceLock<Mutex<Option<BTreeSet<Arc<str>>>>>);

impl Written {
    pub(in crate::durable) fn add(&self, key: &Arc<str>) {
        if let Some(keys) = self.0.get() {
            keys.lock().take_if(|keys| keys.insert(Arc::clone(key)) && keys.len() > WRITTEN_KEYS_MAX);
        }
    }

    pub(in crate::durable) fn add_all(&self) {
        self.0.get().inspect(|keys| *keys.lock() = None);
    }

    pub(in crate::durable) fn take(&self) -> Option<BTreeSet<Arc<str>>> {
        self.0.get_or_init(|| Some(BTreeSet::new()).into()).lock().replace(BTreeSet::new())
    }
}
