//! Blocks, which pack adjacent rows of a mailbox into one redb value. Pure.
//!
//! For a small message, the redb insert takes longer than all other work, so the store inserts many rows as
//! one value.

use std::io;

use super::{
    file::damage,
    numbers::{length_at, length_bytes, u32_at, u64_at},
};
use crate::mailbox::Seq;

/// The size of a block's prefix, which is the number of the commit that wrote the block.
pub(super) const COMMIT_BYTES: usize = 8;
/// The size of a row's head, which precedes its entry: `at`, `origin`, and the lengths and checksums of entry
/// and body.
pub(super) const HEAD_BYTES: usize = 28;
/// The size of a row's head before format 4, which had no checksums.
const LEGACY_HEAD_BYTES: usize = 20;

/// A row in a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PackedRow<'a> {
    pub(super) seq: Seq,
    pub(super) entry: &'a [u8],
    /// Whether the start of the body is stored as pieces in the `bodies` table.
    pub(super) has_pieces: bool,
    /// The rest of the body, stored inline.
    pub(super) tail: &'a [u8],
    /// The checksum of the entry.
    pub(super) entry_sum: u32,
    /// The checksum of the whole body.
    pub(super) body_sum: u32,
}

impl<'a> PackedRow<'a> {
    pub(super) const fn bytes(&self) -> usize {
        HEAD_BYTES + self.entry.len() + self.tail.len()
    }

    pub(super) fn head(&self) -> [u8; HEAD_BYTES] {
        let tail = u32::from_le_bytes(length_bytes(self.tail.len()));
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(&self.seq.at.to_le_bytes());
        head[8..12].copy_from_slice(&self.seq.origin.to_le_bytes());
        head[12..16].copy_from_slice(&length_bytes(self.entry.len()));
        head[16..20].copy_from_slice(&if self.has_pieces { !tail } else { tail }.to_le_bytes());
        head[20..24].copy_from_slice(&self.entry_sum.to_le_bytes());
        head[24..].copy_from_slice(&self.body_sum.to_le_bytes());
        head
    }

    pub(super) fn put(&self, block: &mut Vec<u8>) {
        block.extend_from_slice(&self.head());
        block.extend_from_slice(self.entry);
        block.extend_from_slice(self.tail);
    }

    /// Consumes the entry and tail of the row with this head.
    pub(super) fn take(head: &[u8], bytes: &mut &'a [u8]) -> Option<Self> {
        let (seq, tail) = (Seq { at: u64_at(head, 0)?, origin: u32_at(head, 8)? }, u32_at(head, 16)?);
        let has_pieces = tail.cast_signed() < 0;
        let entry = bytes.split_off(..length_at(head, 12)?)?;
        let tail = bytes.split_off(..if has_pieces { !tail } else { tail } as usize)?;
        let (entry_sum, body_sum) = (u32_at(head, 20).unwrap_or(0), u32_at(head, 24).unwrap_or(0));
        Some(Self { seq, entry, has_pieces, tail, entry_sum, body_sum })
    }
}

/// The rows of a block, in order.
pub(super) fn rows(block: &[u8]) -> io::Result<Vec<PackedRow<'_>>> {
    unpack(block.get(COMMIT_BYTES..).unwrap_or_default(), HEAD_BYTES)
}

/// The rows of a block of format 2 or 3. They have no checksums.
pub(super) fn legacy_rows(block: &[u8]) -> io::Result<Vec<PackedRow<'_>>> {
    unpack(block, LEGACY_HEAD_BYTES)
}

fn unpack(mut bytes: &[u8], head_bytes: usize) -> io::Result<Vec<PackedRow<'_>>> {
    let mut rows = Vec::new();
    while !bytes.is_empty() {
        let row = bytes.split_off(..head_bytes).and_then(|head| PackedRow::take(head, &mut bytes));
        rows.push(row.ok_or_else(|| damage("a block of rows cannot be read"))?);
    }
    Ok(rows)
}

/// Parses arbitrary bytes as a block, and as the parts of a row.
///
/// # Panics
/// If writing and reading disagree.
#[cfg(any(test, feature = "__fuzzing"))]
pub fn store_block(bytes: &[u8]) {
    let encode_block = |rows: &[PackedRow<'_>]| {
        let mut block = vec![0; COMMIT_BYTES];
        rows.iter().for_each(|row| row.put(&mut block));
        assert_eq!(block.len() - COMMIT_BYTES, rows.iter().map(PackedRow::bytes).sum::<usize>());
        block
    };
    if let Ok(rows) = rows(bytes) {
        assert_eq!(&encode_block(&rows)[COMMIT_BYTES..], bytes.get(COMMIT_BYTES..).unwrap_or_default());
    }
    if let Ok(earlier) = legacy_rows(bytes) {
        assert_eq!(rows(&encode_block(&earlier)).ok(), Some(earlier));
    }
    let (seq, (entry, tail)) = (Seq { at: 1, origin: 2 }, bytes.split_at(bytes.len() / 3));
    let both =
        [true, false].map(|has_pieces| PackedRow { seq, entry, has_pieces, tail, entry_sum: 3, body_sum: 4 });
    let block = encode_block(&both);
    assert_eq!(rows(&block).ok(), Some(both.to_vec()));
    assert!(rows(&block[..block.len() - 1]).is_err());
}
