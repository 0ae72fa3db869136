//! Applies row changes to the tables by rewriting the affected blocks.

use std::ops::Bound::{Excluded, Unbounded};

use redb::{ReadableTable as _, Table, TableHandle as _, WriteTransaction};

use super::{
    block::{PackedRow, legacy_rows, rows},
    checksum::Seed,
    file::PAGE_BYTES,
    memtable::LatestChange,
    tables::{BLOCKS, BODIES, BlockKey, ENTRIES, PieceKey, blocks_from},
};
use crate::mailbox::{SMALL_BODY_BYTES, Seq};

/// The bytes that a page needs in addition to a block or body piece: its header and the key.
const PAGE_OVERHEAD: usize = 192;
/// A block of this size fills a page.
const BLOCK_BYTES: usize = (32 << 10) - PAGE_OVERHEAD;

/// The metadata that each commit stores in the `meta` table.
#[derive(Default)]
pub(super) struct Totals {
    /// The number of the latest commit.
    pub(super) commit: u64,
    /// The file's random seed for checksums.
    pub(super) salt: u64,
    /// A sum over the contents of the tables, which shows whether rows are missing or outdated.
    pub(super) digest: u64,
    /// The bytes of all blocks and bodies.
    pub(super) bytes: u64,
    /// The bytes of the blocks, excluding body pieces.
    pub(super) block_bytes: u64,
}

/// Writes rows to the tables within one transaction.
pub(super) struct Writer<'t> {
    blocks: Table<'t, BlockKey, &'static [u8]>,
    bodies: Table<'t, PieceKey, &'static [u8]>,
    totals: &'t mut Totals,
    /// The mailbox whose rows are written.
    mailbox: String,
    seed: Seed,
    /// The block being built, and its last row.
    block: Vec<u8>,
    last: Seq,
}

// === impl Totals ===

impl Totals {
    pub(super) const fn by_name(&mut self) -> [(&'static str, &mut u64); 5] {
        let Self { commit, salt, digest, bytes, block_bytes } = self;
        [
            ("commit", commit),
            ("salt", salt),
            ("digest", digest),
            ("bytes", bytes),
            ("block_bytes", block_bytes),
        ]
    }

    const fn add(&mut self, digest: u64, bytes: usize) {
        self.digest = self.digest.wrapping_add(digest);
        self.bytes += bytes as u64;
    }

    const fn remove(&mut self, digest: u64, bytes: usize) {
        self.digest = self.digest.wrapping_sub(digest);
        self.bytes = self.bytes.saturating_sub(bytes as u64);
    }
}

// === impl Writer ===

impl<'t> Writer<'t> {
    pub(super) fn new(
        transaction: &'t WriteTransaction,
        totals: &'t mut Totals,
    ) -> Result<Self, redb::Error> {
        let (blocks, bodies) = (transaction.open_table(BLOCKS)?, transaction.open_table(BODIES)?);
        let (mailbox, seed) = (String::new(), Seed::new(totals.salt, ""));
        Ok(Self { blocks, bodies, totals, mailbox, seed, block: Vec::new(), last: Seq::default() })
    }

    /// Applies the changes of one mailbox, which are sorted.
    pub(super) fn change<'a>(
        &mut self,
        mailbox: &str,
        changes: impl Iterator<Item = (Seq, LatestChange<'a>)>,
    ) -> Result<(), redb::Error> {
        self.switch_mailbox(mailbox)?;
        let mut changes = changes.peekable();
        while let Some((first, _)) = changes.peek() {
            let block = self.take_block(*first)?;
            let old = rows(&block)?;
            let end = old.last().map(|row| row.seq);
            let mut old = old.into_iter().peekable();
            while let Some((seq, change)) = changes.next_if(|(seq, _)| end.is_none_or(|end| *seq <= end)) {
                while let Some(row) = old.next_if(|row| row.seq < seq) {
                    self.append(row)?;
                }
                self.change_row(seq, old.next_if(|row| row.seq == seq), change)?;
            }
            old.try_for_each(|row| self.append(row))?;
            self.end_block()?;
        }
        Ok(())
    }

    fn switch_mailbox(&mut self, mailbox: &str) -> Result<(), redb::Error> {
        if mailbox != self.mailbox {
            self.end_block()?;
            mailbox.clone_into(&mut self.mailbox);
            self.seed = Seed::new(self.totals.salt, mailbox);
        }
        Ok(())
    }

    /// Removes and returns the block that a row belongs to. Returns an empty block if the row comes after all
    /// blocks.
    fn take_block(&mut self, seq: Seq) -> Result<Vec<u8>, redb::Error> {
        let found = self.blocks.range(blocks_from(&self.mailbox, seq))?.next().transpose()?;
        let found = found.map(|(key, block)| (key.value().1, key.value().2, block.value().to_vec()));
        let Some((at, origin, block)) = found else { return Ok(Vec::new()) };
        self.blocks.remove((&*self.mailbox, at, origin))?;
        self.totals.remove(self.seed.block(Seq { at, origin }), block.len());
        self.totals.block_bytes = self.totals.block_bytes.saturating_sub(block.len() as u64);
        Ok(block)
    }

    fn change_row(
        &mut self,
        seq: Seq,
        old: Option<PackedRow<'_>>,
        change: LatestChange<'_>,
    ) -> Result<(), redb::Error> {
        let seed = self.seed;
        if let Some(old) = &old {
            self.totals.remove(seed.row(old), 0);
        }
        if let (LatestChange::Set { entry, body: None }, Some(old)) = (change, old) {
            return self.add(PackedRow { entry, entry_sum: seed.sum(seq, entry), ..old });
        }
        let mut number = 0;
        while old.is_some_and(|old| old.has_pieces)
            && let Some(piece) = self.bodies.remove((&*self.mailbox, seq.at, seq.origin, number))?
        {
            self.totals.remove(seed.piece(seq, number, piece.value()), piece.value().len());
            number += 1;
        }
        let LatestChange::Set { entry, body } = change else { return Ok(()) };
        let body = body.unwrap_or_default();
        let mut tail = body;
        for (number, piece) in (0..).zip(std::iter::from_fn(|| take_piece(&mut tail))) {
            self.bodies.insert((&*self.mailbox, seq.at, seq.origin, number), piece)?;
            self.totals.add(seed.piece(seq, number, piece), piece.len());
        }
        let (entry_sum, body_sum) = (seed.sum(seq, entry), seed.sum(seq, body));
        self.add(PackedRow { seq, entry, has_pieces: tail.len() < body.len(), tail, entry_sum, body_sum })
    }

    /// Writes a row that is not yet included in the digest.
    fn add(&mut self, row: PackedRow<'_>) -> Result<(), redb::Error> {
        self.totals.add(self.seed.row(&row), 0);
        self.append(row)
    }

    fn append(&mut self, row: PackedRow<'_>) -> Result<(), redb::Error> {
        if self.block.len() + row.bytes() > BLOCK_BYTES {
            self.end_block()?;
        }
        if self.block.is_empty() {
            self.block.extend(self.totals.commit.to_le_bytes());
        }
        row.put(&mut self.block);
        self.last = row.seq;
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), redb::Error> {
        if !self.block.is_empty() {
            self.blocks.insert((&*self.mailbox, self.last.at, self.last.origin), &self.block[..])?;
            self.totals.add(self.seed.block(self.last), self.block.len());
            self.totals.block_bytes += self.block.len() as u64;
            self.block.clear();
        }
        Ok(())
    }

    /// Packs the rows of an earlier format into new blocks. The pieces of their bodies stay where they are.
    pub(super) fn upgrade(&mut self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        // Resume after the old block that was taken last. No new block has a later key, so no block is
        // upgraded twice.
        let mut last_taken_key: Option<(String, u64, u32)> = None;
        loop {
            let after = last_taken_key
                .as_ref()
                .map_or(Unbounded, |(name, at, origin)| Excluded((&**name, *at, *origin)));
            let next = self.blocks.range((after, Unbounded))?.next().transpose()?.map(|(key, block)| {
                let (mailbox, at, origin) = key.value();
                (mailbox.to_owned(), at, origin, block.value().to_vec())
            });
            let Some((mailbox, at, origin, block)) = next else { break };
            self.blocks.remove((&*mailbox, at, origin))?;
            legacy_rows(&block)?.into_iter().try_for_each(|row| self.upgrade_row(&mailbox, row))?;
            last_taken_key = Some((mailbox, at, origin));
        }
        if transaction.list_tables()?.any(|table| table.name() == ENTRIES.name()) {
            let entries = transaction.open_table(ENTRIES)?;
            for found in entries.iter()? {
                let (key, entry) = found?;
                let ((mailbox, at, origin), entry) = (key.value(), entry.value());
                let row =
                    PackedRow { seq: Seq { at, origin }, entry, has_pieces: true, ..PackedRow::default() };
                self.upgrade_row(mailbox, row)?;
            }
            transaction.delete_table(entries)?;
        }
        self.end_block()
    }

    fn upgrade_row(&mut self, mailbox: &str, row: PackedRow<'_>) -> Result<(), redb::Error> {
        self.switch_mailbox(mailbox)?;
        let (seed, seq, mut body) = (self.seed, row.seq, Vec::new());
        if row.has_pieces {
            let key = |number| (mailbox, seq.at, seq.origin, number);
            for found in self.bodies.range(key(0)..=key(u8::MAX))? {
                let (key, piece) = found?;
                self.totals.add(seed.piece(seq, key.value().3, piece.value()), piece.value().len());
                body.extend_from_slice(piece.value());
            }
        }
        body.extend_from_slice(row.tail);
        self.add(PackedRow { entry_sum: seed.sum(seq, row.entry), body_sum: seed.sum(seq, &body), ..row })
    }
}

/// Splits off a piece that fills a page, unless the body is small enough to stay in a block. Pieces are cut
/// to page sizes, because a 16 KiB body stored whole would use a 32 KiB page. A small remainder of the body
/// stays in the block. In the `bodies` table, it would sit between two large pieces and use a whole page.
fn take_piece<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    if body.len() <= SMALL_BODY_BYTES {
        return None;
    }
    let page = 1 << (body.len() + PAGE_OVERHEAD).ilog2();
    body.split_off(..if page < PAGE_BYTES { body.len() } else { page - PAGE_OVERHEAD })
}
