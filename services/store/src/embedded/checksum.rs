//! The checksums of rows, and the digest of the tables. Pure.
//!
//! redb's checksums detect that a page has changed, but not which data in the page. The *digest* is a sum of
//! hashes over the contents of the tables, except the bytes of entries and bodies. If the digest matches, the
//! tables contain the latest version of every row, and the checksums in each row's head (header) identify the
//! damaged rows.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    block::PackedRow,
    numbers::{length_bytes, low_half},
};
use crate::mailbox::Seq;

/// The checksum seed of one mailbox. It depends on the file's *salt*, a random number that never leaves the
/// file, so a payload cannot forge a row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seed(u64);

impl Seed {
    pub(super) fn new(salt: u64, mailbox: &str) -> Self {
        Self(xxh3_64_with_seed(mailbox.as_bytes(), salt))
    }

    /// The checksum of an entry or a body.
    pub(super) fn sum(self, seq: Seq, bytes: &[u8]) -> u32 {
        low_half(self.hash(seq, bytes))
    }

    /// A row's contribution to the digest.
    pub(super) fn row(self, row: &PackedRow<'_>) -> u64 {
        self.hash(row.seq, &row.head())
    }

    /// A block key's contribution to the digest.
    pub(super) fn block(self, last: Seq) -> u64 {
        self.hash(last, &[])
    }

    /// A body piece's contribution to the digest.
    pub(super) fn piece(self, seq: Seq, number: u8, piece: &[u8]) -> u64 {
        let [first, second, third, fourth] = length_bytes(piece.len());
        self.hash(seq, &[number, first, second, third, fourth])
    }

    fn hash(self, seq: Seq, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.0 ^ seq.at ^ u64::from(seq.origin).rotate_left(32))
    }
}
