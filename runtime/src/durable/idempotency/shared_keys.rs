//! Warns of entities that use one idempotency key for the same call. Commit a7e3c939 ran such a call only once.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;

/// The number of recent calls that a call is compared with.
const COMPARED_CALLS_MAX: usize = 256;

#[derive(Default)]
pub(in crate::durable) struct SharedKeys {
    /// The hashes of each call and of its key's owner.
    recent: Mutex<VecDeque<(u64, u64)>>,
    has_warned: AtomicBool,
}

impl SharedKeys {
    /// Notes a call that has run. `call` hashes its receiver, its node, its idempotency key and its arguments.
    pub(in crate::durable) fn add(&self, service: &str, key: &str, call: u64, owner: u64) {
        if self.has_warned.load(Relaxed) {
            return;
        }
        let mut recent = self.recent.lock();
        if recent.iter().any(|earlier| earlier.0 == call && earlier.1 != owner) {
            self.has_warned.store(true, Relaxed);
            tracing::warn!(
                target: "qmesh::durable", service, key,
                "two entities have made the same call with the same idempotency key, and both calls have run; if \
                 they mean one operation, give both the same metadata `idempotency-scope`"
            );
        }
        if recent.len() == COMPARED_CALLS_MAX {
            recent.pop_front();
        }
        recent.push_back((call, owner));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_call_by_another_owner_warns() {
        let keys = SharedKeys::default();
        let warnings = [(1, 1), (1, 1), (2, 2), (1, 2)].map(|(call, owner)| {
            keys.add("shop.Stock", "pear", call, owner);
            keys.has_warned.load(Relaxed)
        });
        assert_eq!(warnings, [false, false, false, true]);
    }
}
