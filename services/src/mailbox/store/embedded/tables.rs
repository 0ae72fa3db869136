//! The tables of redb: entries, and bodies in pieces.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use bytes::Bytes;
use redb::{
    Builder, CompactionMode, Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _,
    ReadableTableMetadata as _, TableDefinition, TableError,
};

use super::file::{PAGE_BYTES, Pages};
use crate::mailbox::store::{Change, Row, RowKey, Seq, StoreError};

/// How much of the file is kept in memory.
const CACHE_BYTES: usize = 32 << 20;
/// What a page needs beside a piece of a body: its own header, and the key.
const PAGE_OVERHEAD: usize = 192;
/// A file with more entries or pieces of bodies is not compacted: that would hold up the mailboxes for long.
const COMPACT_ROWS_MAX: u64 = 100_000;

const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
/// By mailbox and `Seq`.
const ENTRIES: TableDefinition<'_, EntryKey, &[u8]> = TableDefinition::new("entries");
/// By mailbox, `Seq` and the number of the piece.
const BODIES: TableDefinition<'_, PieceKey, &[u8]> = TableDefinition::new("bodies");

type EntryKey = (&'static str, u64, u32);
type PieceKey = (&'static str, u64, u32, u8);

pub(super) struct Tables {
    database: Database,
    /// How many pieces of bodies were deleted since the file was compacted.
    deleted: u64,
}

/// The tables as of one commit.
pub(super) struct Reader {
    entries: ReadOnlyTable<EntryKey, &'static [u8]>,
    bodies: ReadOnlyTable<PieceKey, &'static [u8]>,
}

impl Tables {
    pub(super) fn open(pages: Pages) -> Result<Self, redb::Error> {
        Ok(Self {
            database: Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(pages)?,
            deleted: 1,
        })
    }

    /// The epoch of the journal. A new file has none.
    pub(super) fn epoch(&self) -> Result<Option<u64>, redb::Error> {
        match self.database.begin_read()?.open_table(META) {
            Err(TableError::TableDoesNotExist(_)) => Ok(None),
            meta => Ok(meta?.get("epoch")?.map(|epoch| epoch.value())),
        }
    }

    /// Stores and syncs changes, together with the next epoch of the journal.
    pub(super) fn commit(
        &mut self,
        changes: &BTreeMap<RowKey, Change>,
        epoch: u64,
    ) -> Result<(), redb::Error> {
        let transaction = self.database.begin_write()?;
        transaction.open_table(META)?.insert("epoch", epoch)?;
        let (mut entries, mut bodies) = (transaction.open_table(ENTRIES)?, transaction.open_table(BODIES)?);
        for (RowKey { mailbox, seq }, change) in changes {
            let key = (&**mailbox, seq.at, seq.origin);
            let (existed, body) = match change {
                Change::Set { entry, body } => (entries.insert(key, &**entry)?.is_some(), body.as_deref()),
                Change::Delete => (entries.remove(key)?.is_some(), Some(&[][..])),
            };
            let Some(body) = body else { continue };
            let mut number = 0;
            while existed && bodies.remove((key.0, key.1, key.2, number))?.is_some() {
                (number, self.deleted) = (number + 1, self.deleted + 1);
            }
            for (number, piece) in (0..).zip(pieces(body)) {
                bodies.insert((key.0, key.1, key.2, number), piece)?;
            }
        }
        drop((entries, bodies));
        Ok(transaction.commit()?)
    }

    pub(super) fn reader(&self) -> Result<Reader, redb::Error> {
        let transaction = self.database.begin_read()?;
        Ok(Reader { entries: transaction.open_table(ENTRIES)?, bodies: transaction.open_table(BODIES)? })
    }

    /// Compacts the file if hardly any message is left, or four of five were deleted.
    pub(super) fn compact_if_drained(&mut self) -> Result<(), redb::Error> {
        let Reader { entries, bodies } = self.reader()?;
        let pieces = bodies.len()?;
        let is_drained =
            pieces <= (self.deleted / 4).max(16) && pieces.max(entries.len()?) <= COMPACT_ROWS_MAX;
        drop((entries, bodies));
        if self.deleted > 0 && is_drained {
            self.database.compact(CompactionMode::Balanced)?;
            self.deleted = 0;
        }
        Ok(())
    }

    pub(super) fn close(self) -> Result<(), StoreError> {
        self.database.close().map_err(StoreError::new)
    }
}

/// Cuts a body into pieces that fill their pages. As a whole, a body of 16 KiB would take 32 KiB.
fn pieces(mut body: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let page = 1 << (body.len() + PAGE_OVERHEAD).ilog2();
        let length = if page < PAGE_BYTES { body.len() } else { page - PAGE_OVERHEAD };
        body.split_off(..length).filter(|piece| !piece.is_empty())
    })
}

impl Reader {
    pub(super) fn row(&self, RowKey { mailbox, seq }: &RowKey) -> Result<Option<Row>, redb::Error> {
        let Some(entry) = self.entries.get((&**mailbox, seq.at, seq.origin))? else { return Ok(None) };
        let (mut body, piece) = (Vec::new(), |number| (&**mailbox, seq.at, seq.origin, number));
        for piece in self.bodies.range(piece(0)..=piece(u8::MAX))? {
            body.extend_from_slice(piece?.1.value());
        }
        Ok(Some(Row { seq: *seq, entry: Bytes::copy_from_slice(entry.value()), body: body.into() }))
    }

    /// The names of all mailboxes that have rows.
    pub(super) fn mailboxes(&self) -> Result<Vec<String>, redb::Error> {
        let mut names = Vec::<String>::new();
        loop {
            let after = names.last().map_or(Unbounded, |name| Excluded((name.as_str(), u64::MAX, u32::MAX)));
            let next = self.entries.range((after, Unbounded))?.next().transpose()?;
            let Some(name) = next.map(|(key, _)| key.value().0.to_owned()) else { return Ok(names) };
            names.push(name);
        }
    }

    /// The rows of a mailbox, without their bodies.
    pub(super) fn entries(&self, mailbox: &str) -> Result<Vec<Row>, redb::Error> {
        let mut rows = Vec::new();
        for found in self.entries.range((mailbox, 0, 0)..=(mailbox, u64::MAX, u32::MAX))? {
            let (key, entry) = found?;
            let (_, at, origin) = key.value();
            rows.push(Row {
                seq: Seq { at, origin },
                entry: Bytes::copy_from_slice(entry.value()),
                body: Bytes::new(),
            });
        }
        Ok(rows)
    }
}
