//! A record of the journal: one batch. Pure.
//!
//! The *heads* (keys, lengths and checksums) of all changes come first, under one checksum. The entries and
//! bodies follow, each with its own checksum. Damage to an entry or body therefore does not affect the rest
//! of the batch.

use std::{io, sync::Arc};

use bytes::Bytes;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    block::{HEAD_BYTES, PackedRow},
    checksum::Seed,
    file::damage,
    numbers::{length_at, length_bytes, low_half, u32_at, u64_at},
};
use crate::{
    encoding::decode,
    mailbox::{Change, RowKey, Seq},
};

/// The size of a record's prefix: the length of the heads, the checksum of that length, and the checksum of
/// the heads.
const PREFIX_BYTES: usize = 16;
/// The kinds of changes.
const DELETE: u8 = 0;
const SET_ENTRY: u8 = 1;
const SET_BOTH: u8 = 2;

/// The journal that a record belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Epoch {
    pub(super) salt: u64,
    /// The commit of the tables that the journal continues.
    pub(super) commit: u64,
}

/// Which parts of a row have a wrong checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) entry: bool,
    pub(super) body: bool,
}

/// The contents of a journal.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Replay {
    pub(super) changes: Vec<(RowKey, Change)>,
    /// One element per change.
    pub(super) damage: Vec<Damage>,
    /// Whether changes are missing in a way that a torn write cannot explain.
    pub(super) has_loss: bool,
}

/// A change before format 4: mailbox, `at`, `origin`, entry and body. A row without an entry is deleted.
#[derive(Deserialize)]
struct LegacyChange(Arc<str>, u64, u32, Option<Bytes>, Option<Bytes>);

impl Damage {
    pub(super) const fn is_any(self) -> bool {
        self.entry || self.body
    }
}

// === impl Epoch ===

impl Epoch {
    /// Appends the record of a batch.
    pub(super) fn put(self, changes: &[(RowKey, Change)], bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.extend([0; PREFIX_BYTES]);
        for run in changes.chunk_by(|(one, _), (next, _)| Arc::ptr_eq(&one.mailbox, &next.mailbox)) {
            let seed = Seed::new(self.salt, &run[0].0.mailbox);
            for (RowKey { mailbox, seq }, change) in run {
                let (kind, entry, tail) = parts(change);
                let (entry_sum, body_sum) = (seed.sum(*seq, entry), seed.sum(*seq, tail));
                bytes.push(kind);
                bytes.extend(length_bytes(mailbox.len()));
                bytes.extend_from_slice(mailbox.as_bytes());
                bytes.extend(
                    PackedRow { seq: *seq, entry, has_pieces: false, tail, entry_sum, body_sum }.head(),
                );
            }
        }
        let (prefix, heads) = bytes[start..].split_at_mut(PREFIX_BYTES);
        let length = length_bytes(heads.len());
        prefix[..4].copy_from_slice(&length);
        prefix[4..8].copy_from_slice(&low_half(self.hash(&length)).to_le_bytes());
        prefix[8..].copy_from_slice(&self.hash(heads).to_le_bytes());
        for (_, entry, body) in changes.iter().map(|(_, change)| parts(change)) {
            bytes.extend_from_slice(entry);
            bytes.extend_from_slice(body);
        }
    }

    /// Parses the record at the start of `bytes`, adds its changes to `replay`, and returns its length.
    pub(super) fn take(self, bytes: &[u8], replay: &mut Replay) -> Option<usize> {
        let length = length_at(bytes, 0).filter(|length| *length > 0)?;
        let (mut heads, mut rest) = bytes.get(PREFIX_BYTES..)?.split_at_checked(length)?;
        // The length has its own checksum, which makes scanning for records cheap at each offset.
        if u32_at(bytes, 4)? != low_half(self.hash(&bytes[..4])) || u64_at(bytes, 8)? != self.hash(heads) {
            return None;
        }
        let mut changes = Vec::new();
        while let Some(kind) = heads.split_off_first() {
            let length = length_at(heads.split_off(..4)?, 0)?;
            let mailbox = str::from_utf8(heads.split_off(..length)?).ok()?;
            changes.push((*kind, mailbox, PackedRow::take(heads.split_off(..HEAD_BYTES)?, &mut rest)?));
        }
        for (kind, mailbox, row) in changes {
            let seed = Seed::new(self.salt, mailbox);
            let is_wrong = |part, sum| seed.sum(row.seq, part) != sum;
            let (entry, body) = (is_wrong(row.entry, row.entry_sum), is_wrong(row.tail, row.body_sum));
            replay.damage.push(Damage { entry, body });
            let entry = Bytes::copy_from_slice(row.entry);
            let body = (kind == SET_BOTH).then(|| Bytes::copy_from_slice(row.tail));
            let change = if kind == DELETE { Change::Delete } else { Change::Set { entry, body } };
            replay.changes.push((RowKey { mailbox: mailbox.into(), seq: row.seq }, change));
        }
        Some(bytes.len() - rest.len())
    }

    fn hash(self, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.salt ^ self.commit)
    }
}

fn parts(change: &Change) -> (u8, &[u8], &[u8]) {
    match change {
        Change::Set { entry, body: Some(body) } => (SET_BOTH, entry, body),
        Change::Set { entry, body: None } => (SET_ENTRY, entry, &[]),
        Change::Delete => (DELETE, &[], &[]),
    }
}

// === impl Replay ===

impl Replay {
    /// Reads the journal of format 1, 2 or 3. A record is a checksum, a length and a batch in MessagePack.
    pub(super) fn of_legacy_format(mut bytes: &[u8], epoch: u64) -> io::Result<Self> {
        let (mut replay, mut has_skipped) = (Self::default(), false);
        while let Some((checksum, length)) = u64_at(bytes, 0).zip(length_at(bytes, 8))
            && let Some(record) = bytes.split_off(..length.saturating_add(12)).filter(|_| length > 0)
        {
            if xxh3_64_with_seed(&record[8..], epoch) != checksum {
                has_skipped = true;
                continue;
            }
            replay.has_loss = has_skipped;
            let batch: Vec<LegacyChange> = decode(&record[12..]).map_err(damage)?;
            replay.changes.extend(batch.into_iter().map(|LegacyChange(mailbox, at, origin, entry, body)| {
                let change = entry.map_or(Change::Delete, |entry| Change::Set { entry, body });
                (RowKey { mailbox, seq: Seq { at, origin } }, change)
            }));
        }
        replay.damage.resize(replay.changes.len(), Damage::default());
        Ok(replay)
    }
}

/// Parses arbitrary bytes as a record, as a record's body, and as a batch of an older format.
///
/// # Panics
/// If a record is lost, or the bytes are mistaken for a record.
#[cfg(any(test, feature = "__fuzzing"))]
pub fn store_journal(bytes: &[u8]) {
    let (epoch, key) = (Epoch { salt: 1, commit: 2 }, RowKey { mailbox: "a".into(), seq: Seq::default() });
    let set = Change::Set { entry: "entry".into(), body: Some(Bytes::copy_from_slice(bytes)) };
    let (changes, mut record, mut replay) =
        (vec![(key.clone(), set), (key, Change::Delete)], Vec::new(), Replay::default());
    epoch.put(&changes, &mut record);
    assert_eq!(epoch.take(bytes, &mut replay), None);
    assert_eq!(epoch.take(&record[..record.len() - 1], &mut replay), None);
    assert_eq!(Epoch { commit: 3, ..epoch }.take(&record, &mut replay), None);
    assert_eq!(epoch.take(&[&record, bytes].concat(), &mut replay), Some(record.len()));
    assert_eq!(replay, Replay { changes, damage: vec![Damage::default(); 2], has_loss: false });

    let checked = [&length_bytes(bytes.len())[..], bytes].concat();
    let whole = [&xxh3_64_with_seed(&checked, 1).to_le_bytes()[..], &checked].concat();
    let read = |journal: &[u8]| Replay::of_legacy_format(journal, 1).ok();
    assert_eq!(read(&[&whole, bytes].concat()), read(&whole));
}
