//! The ids that a mailbox has accepted within its deduplication window. Pure.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, BuildHasherDefault, Hash, Hasher, RandomState},
};

use qmesh_store::sorted::Sorted;

use crate::mailbox::{Limits, Seq, entry::Entry, limits::millis};

/// Hashes of (sender, message id) pairs. The hash has a secret key, so a sender cannot force a collision with
/// another sender's id.
#[derive(Debug, Default)]
pub(super) struct RecentIds {
    /// The secret key of the hash.
    key: RandomState,
    hashes: HashSet<IdHash, BuildHasherDefault<AlreadyHashed>>,
    rows: Sorted<Seq, Id>,
}

/// The sender and id of a message, and the end of their deduplication window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Id {
    hash: IdHash,
    expires_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IdHash([u64; 2]);

/// A pass-through hasher that returns the first half of an [`IdHash`].
#[derive(Default)]
struct AlreadyHashed(u64);

impl RecentIds {
    pub(super) fn id_of(&self, entry: &Entry, limits: &Limits) -> Id {
        let mut hasher = self.key.build_hasher();
        (entry.entity.ok_or(&entry.sender), &entry.id).hash(&mut hasher);
        let hash = IdHash([0, 1].map(|half| {
            hasher.write_u8(half);
            hasher.finish()
        }));
        Id { hash, expires_at: entry.at.saturating_add(millis(limits.deduplication)) }
    }

    /// Whether the id is within its deduplication window and belongs to an earlier message.
    pub(super) fn has_id(&self, id: Id, now: u64) -> bool {
        id.expires_at > now && self.hashes.contains(&id.hash)
    }

    pub(super) fn has_row(&self, seq: Seq) -> bool {
        self.rows.contains(seq)
    }

    /// Records the id of a row, unless its window has expired. Returns whether it was recorded.
    pub(super) fn insert(
        &mut self,
        seq: Seq,
        Id { hash, expires_at }: Id,
        now: u64,
        limits: &Limits,
    ) -> bool {
        let is_new = expires_at > now && self.hashes.insert(hash);
        if is_new {
            // Setting the clock back must not extend the window.
            self.rows.insert(
                seq,
                Id { hash, expires_at: expires_at.min(now.saturating_add(millis(limits.deduplication))) },
            );
        }
        is_new
    }

    pub(super) fn remove(&mut self, seq: Seq) {
        if let Some(Id { hash, .. }) = self.rows.remove(seq) {
            self.hashes.remove(&hash);
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Seq> {
        self.rows.keys()
    }

    /// When the first id expires, rounded up to a second so that ids expire in batches.
    pub(super) fn next_timer(&self) -> Option<u64> {
        self.rows.first().map(|(_, first)| first.expires_at.next_multiple_of(1000))
    }

    pub(super) fn first_due(&self, now: u64) -> Option<Seq> {
        self.rows.first().filter(|(_, first)| first.expires_at <= now).map(|(seq, _)| seq)
    }
}

// === impl IdHash, AlreadyHashed ===

impl Hash for IdHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0[0]);
    }
}

impl Hasher for AlreadyHashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |hash| u64::from_ne_bytes(*hash));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
