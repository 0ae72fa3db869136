//! A digest of the ids of an entity's rows. A row's own checksum cannot show that it is missing, or another
//! entity's. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub(in crate::durable) struct RowIds {
    hashes: BTreeSet<u64>,
    pub(in crate::durable) digest: RowDigest,
}

/// This is a stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::durable) struct RowDigest {
    /// The digest holds only in this store. In a salvaged one, the operator has accepted that rows are missing.
    store: u64,
    /// The XOR of the hashes.
    ids: u64,
}

impl RowIds {
    pub(in crate::durable) fn of<'a>(store: u64, ids: impl Iterator<Item = &'a String>) -> Self {
        let mut this = Self { hashes: BTreeSet::new(), digest: RowDigest { store, ids: 0 } };
        ids.for_each(|id| this.set(id, true));
        this
    }

    pub(in crate::durable) fn set(&mut self, id: &str, exists: bool) {
        let hash = xxh3_64(id.as_bytes());
        let is_changed = if exists { self.hashes.insert(hash) } else { self.hashes.remove(&hash) };
        if is_changed {
            self.digest.ids ^= hash;
        }
    }

    pub(in crate::durable) fn contradict(&self, stored: Option<RowDigest>) -> bool {
        stored.is_some_and(|stored| stored.store == self.digest.store && stored != self.digest)
    }
}
