//! The ids that a mailbox has accepted within the last ten minutes. Pure.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher as _, RandomState},
};

use crate::mailbox::{Seq, entry::Entry};

/// How long an id is remembered, in milliseconds.
const REMEMBERED_MS: u64 = 10 * 60 * 1000;

/// Hashes of senders and ids. They have a secret key, so no sender can take the id of another one.
#[derive(Debug, Default)]
pub(super) struct RecentIds {
    key: RandomState,
    hashes: HashSet<[u64; 2]>,
    rows: BTreeMap<Seq, Remembered>,
}

#[derive(Debug)]
struct Remembered {
    hash: [u64; 2],
    until: u64,
}

impl RecentIds {
    fn hash(&self, entry: &Entry) -> [u64; 2] {
        [0_u8, 1].map(|half| self.key.hash_one((half, &entry.sender, &entry.id)))
    }

    /// Whether the entry is recent, and another recent one has its sender and id.
    pub(super) fn has_recent_id(&self, entry: &Entry, now: u64) -> bool {
        entry.at.saturating_add(REMEMBERED_MS) > now && self.hashes.contains(&self.hash(entry))
    }

    pub(super) fn has_row(&self, seq: Seq) -> bool {
        self.rows.contains_key(&seq)
    }

    /// Remembers the id of a row, unless its time is over. Returns whether it does.
    pub(super) fn insert(&mut self, seq: Seq, entry: &Entry, now: u64) -> bool {
        // A clock that was set back must not make the time longer.
        let (hash, until) = (self.hash(entry), entry.at.min(now) + REMEMBERED_MS);
        let is_new = until > now && self.hashes.insert(hash);
        if is_new {
            self.rows.insert(seq, Remembered { hash, until });
        }
        is_new
    }

    pub(super) fn remove(&mut self, seq: Seq) {
        if let Some(Remembered { hash, .. }) = self.rows.remove(&seq) {
            self.hashes.remove(&hash);
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Seq> {
        self.rows.keys().copied()
    }

    /// When the first id may be used again, rounded up to a second, so that many are forgotten together.
    pub(super) fn next_timer(&self) -> Option<u64> {
        self.rows.values().next().map(|first| first.until.next_multiple_of(1000))
    }

    pub(super) fn first_due(&self, now: u64) -> Option<Seq> {
        self.rows.first_key_value().filter(|(_, first)| first.until <= now).map(|(seq, _)| *seq)
    }
}
