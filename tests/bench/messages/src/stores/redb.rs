//! redb, with the same tables and body chunking as the mailbox's embedded store.

use std::{iter, ops::Range, path::Path};

use anyhow::{Context, Result};
use redb::{Builder, Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use super::{Bodies, CACHE_BYTES, MAILBOX, Store};
use crate::payload::Header;

const ENTRIES: TableDefinition<'_, (&str, u64, u32), &[u8]> = TableDefinition::new("entries");
const BODIES: TableDefinition<'_, (&str, u64, u32, u8), &[u8]> = TableDefinition::new("bodies");
/// The minimum size of a redb page. Page sizes are powers of two.
const PAGE_BYTES: usize = 4096;
/// The space that a page needs in addition to a chunk of a body.
const PAGE_OVERHEAD: usize = 192;

pub(super) struct Redb(Database);

/// Splits a body into chunks that fill their pages.
fn pieces(mut body: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let page = 1 << (body.len() + PAGE_OVERHEAD).ilog2();
        let length = if page < PAGE_BYTES { body.len() } else { page - PAGE_OVERHEAD };
        body.split_off(..length).filter(|piece| !piece.is_empty())
    })
}

// === impl Redb ===

impl Store for Redb {
    fn open(folder: &Path) -> Result<Self> {
        Ok(Self(Builder::new().set_cache_size(CACHE_BYTES).create(folder.join("store.redb"))?))
    }

    fn commit(&self, numbers: Range<u64>, entry: &[u8], mut change: Bodies<'_>) -> Result<()> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(Durability::Immediate)?;
        let (mut entries, mut bodies) = (transaction.open_table(ENTRIES)?, transaction.open_table(BODIES)?);
        for number in numbers {
            entries.insert((MAILBOX, number, 0), entry)?;
            match &mut change {
                Bodies::Insert(payload) => {
                    for (at, piece) in (0..).zip(pieces(payload.with(Header { number, ..Header::default() })))
                    {
                        bodies.insert((MAILBOX, number, 0, at), piece)?;
                    }
                }
                Bodies::Keep => {}
                Bodies::Remove => {
                    let mut at = 0;
                    while bodies.remove((MAILBOX, number, 0, at))?.is_some() {
                        at += 1;
                    }
                }
            }
        }
        drop((entries, bodies));
        transaction.commit()?;
        Ok(())
    }

    fn read(&self, numbers: Range<u64>) -> Result<Vec<Vec<u8>>> {
        let transaction = self.0.begin_read()?;
        let (entries, bodies) = (transaction.open_table(ENTRIES)?, transaction.open_table(BODIES)?);
        let read = |number: u64| {
            entries.get((MAILBOX, number, 0))?.context("an entry is missing")?;
            let mut body = Vec::new();
            for piece in bodies.range((MAILBOX, number, 0, 0)..=(MAILBOX, number, 0, u8::MAX))? {
                body.extend_from_slice(piece?.1.value());
            }
            Ok(body)
        };
        numbers.map(read).collect()
    }
}
