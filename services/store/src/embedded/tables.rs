//! The tables of redb: rows in blocks, and large bodies in pieces.

use std::ops::{
    Bound::{Excluded, Unbounded},
    RangeInclusive,
};

use bytes::Bytes;
use redb::{
    Builder, CompactionMode, Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _,
    StorageBackend as _, TableDefinition, TableError,
};

use super::{
    block::rows,
    commit::{Totals, Writer},
    memtable::Memtable,
    owner,
    pages::Pages,
};
use crate::mailbox::{Row, RowKey, Seq};

/// The size of redb's page cache.
const CACHE_BYTES: usize = 32 << 20;
/// A file with more row bytes than this is not compacted, since that would block the mailboxes for too long.
const COMPACT_BYTES_MAX: u64 = 64 << 20;
/// Minimum rows in a page of [`Reader::entries`], except for the last page. A page ends at a block boundary.
const PAGE_ROWS: usize = 4096;

const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
/// Blocks of rows, keyed by mailbox and the `Seq` of the block's last row.
pub(super) const BLOCKS: TableDefinition<'_, BlockKey, &[u8]> = TableDefinition::new("blocks");
/// Pieces of large bodies, keyed by mailbox, `Seq` and piece number.
pub(super) const BODIES: TableDefinition<'_, PieceKey, &[u8]> = TableDefinition::new("bodies");
/// Entries, keyed by mailbox and `Seq`. Only format 1 has this table.
pub(super) const ENTRIES: TableDefinition<'_, BlockKey, &[u8]> = TableDefinition::new("entries");

pub(super) type BlockKey = (&'static str, u64, u32);
pub(super) type PieceKey = (&'static str, u64, u32, u8);

pub(super) struct Tables {
    database: Database,
    totals: Totals,
    /// The peak size of all blocks and bodies since the last compaction.
    peak_bytes: u64,
    /// Whether the tables have a format before 4. The first commit upgrades them.
    needs_upgrade: bool,
    /// The mesh that owns the file. The next commit stores it.
    pub(super) owner: String,
}

/// The tables as of one commit.
pub(super) struct Reader {
    blocks: ReadOnlyTable<BlockKey, &'static [u8]>,
    bodies: ReadOnlyTable<PieceKey, &'static [u8]>,
}

/// The keys of the block that a row belongs to, and of all later blocks of its mailbox.
pub(super) const fn blocks_from(mailbox: &str, seq: Seq) -> RangeInclusive<(&str, u64, u32)> {
    (mailbox, seq.at, seq.origin)..=(mailbox, u64::MAX, u32::MAX)
}

impl Tables {
    pub(super) fn open(pages: Pages, salt: u64) -> Result<Self, redb::Error> {
        // Estimate the peak as half the file, because redb grows its file by doubling it.
        let peak_bytes = pages.len().map_err(std::io::Error::other)? / 2;
        let database = Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(pages)?;
        let mut totals = Totals { salt, ..Totals::default() };
        let mut owner = String::new();
        let needs_upgrade = match database.begin_read()?.open_table(META) {
            Err(TableError::TableDoesNotExist(_)) => false,
            meta => {
                let meta = meta?;
                owner = owner::read(&meta)?;
                let needs_upgrade = meta.get("epoch")?.is_some();
                for (name, total) in totals.by_name().into_iter().filter(|_| !needs_upgrade) {
                    *total = meta.get(name)?.map_or(0, |number| number.value());
                }
                needs_upgrade
            }
        };
        Ok(Self { database, totals, peak_bytes, needs_upgrade, owner })
    }

    /// The disk space needed by a commit that changes all blocks. redb writes the new pages before it frees
    /// the old ones, and pages are at worst half empty.
    pub(super) const fn rewrite_bytes(&self) -> u64 {
        self.totals.block_bytes.saturating_mul(2)
    }

    /// Stores and syncs changes, and returns the number of this commit.
    pub(super) fn commit(&mut self, changes: &Memtable) -> Result<u64, redb::Error> {
        let transaction = self.database.begin_write()?;
        self.totals.commit += 1;
        let mut meta = transaction.open_table(META)?;
        let mut writer = Writer::new(&transaction, &mut self.totals)?;
        if std::mem::take(&mut self.needs_upgrade) {
            writer.upgrade(&transaction)?;
            meta.remove("epoch")?;
        }
        changes.iter().try_for_each(|(mailbox, rows)| writer.change(mailbox, rows))?;
        drop(writer);
        self.peak_bytes = self.peak_bytes.max(self.totals.bytes);
        for (name, total) in self.totals.by_name() {
            meta.insert(name, *total)?;
        }
        owner::write(&mut meta, &self.owner)?;
        drop(meta);
        transaction.commit()?;
        Ok(self.totals.commit)
    }

    pub(super) fn reader(&self) -> Result<Reader, redb::Error> {
        let transaction = self.database.begin_read()?;
        Ok(Reader { blocks: transaction.open_table(BLOCKS)?, bodies: transaction.open_table(BODIES)? })
    }

    /// Compacts the file if 80% of its data was deleted.
    pub(super) fn compact_if_drained(&mut self) -> Result<(), redb::Error> {
        if self.totals.bytes < (self.peak_bytes / 5).min(COMPACT_BYTES_MAX) {
            self.database.compact(CompactionMode::Balanced)?;
            self.peak_bytes = self.totals.bytes;
        }
        Ok(())
    }

    pub(super) fn close(self) -> Result<(), redb::Error> {
        Ok(self.database.close()?)
    }
}

impl Reader {
    pub(super) fn row(&self, RowKey { mailbox, seq }: &RowKey) -> Result<Option<Row>, redb::Error> {
        let found = self.blocks.range(blocks_from(mailbox, *seq))?.next().transpose()?;
        let block = found.as_ref().map_or(&[][..], |(_, block)| block.value());
        let Some(row) = rows(block)?.into_iter().find(|row| row.seq == *seq) else { return Ok(None) };
        let mut body = Vec::new();
        if row.has_pieces {
            let piece = |number| (&**mailbox, seq.at, seq.origin, number);
            for piece in self.bodies.range(piece(0)..=piece(u8::MAX))? {
                body.extend_from_slice(piece?.1.value());
            }
        }
        body.reserve_exact(row.tail.len());
        body.extend_from_slice(row.tail);
        Ok(Some(Row { seq: *seq, entry: Bytes::copy_from_slice(row.entry), body: body.into() }))
    }

    /// The names of all mailboxes that have rows.
    pub(super) fn mailboxes(&self) -> Result<Vec<String>, redb::Error> {
        let mut names = Vec::<String>::new();
        loop {
            let after = names.last().map_or(Unbounded, |name| Excluded((name.as_str(), u64::MAX, u32::MAX)));
            let next = self.blocks.range((after, Unbounded))?.next().transpose()?;
            let Some(name) = next.map(|(key, _)| key.value().0.to_owned()) else { return Ok(names) };
            names.push(name);
        }
    }

    /// Returns a page of a mailbox's rows without their bodies, from the start or `after` a sequence number.
    pub(super) fn entries(&self, mailbox: &str, after: Option<Seq>) -> Result<Vec<Row>, redb::Error> {
        let (mut entries, mut blocks) =
            (Vec::new(), self.blocks.range(blocks_from(mailbox, after.unwrap_or_default()))?);
        while entries.len() < PAGE_ROWS
            && let Some((_, block)) = blocks.next().transpose()?
        {
            let later = rows(block.value())?.into_iter().filter(|row| after < Some(row.seq));
            entries.extend(later.map(|row| Row {
                seq: row.seq,
                entry: Bytes::copy_from_slice(row.entry),
                body: Bytes::new(),
            }));
        }
        Ok(entries)
    }
}
