//! fjall, with key-value separation for large bodies, as its documentation recommends.

use std::{ops::Range, path::Path};

use anyhow::{Context, Result};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode};

use super::{Bodies, CACHE_BYTES, MAILBOX, Store};
use crate::payload::Header;

pub(super) struct Fjall {
    entries: Keyspace,
    bodies: Keyspace,
    database: Database,
}

fn key(number: u64) -> Vec<u8> {
    [MAILBOX.as_bytes(), &[0], &number.to_be_bytes(), &[0; 4]].concat()
}

// === impl Fjall ===

impl Store for Fjall {
    fn open(folder: &Path) -> Result<Self> {
        let database = Database::builder(folder).cache_size(CACHE_BYTES as u64).open()?;
        let with_separation =
            || KeyspaceCreateOptions::default().with_kv_separation(Some(KvSeparationOptions::default()));
        let entries = database.keyspace("entries", KeyspaceCreateOptions::default)?;
        Ok(Self { entries, bodies: database.keyspace("bodies", with_separation)?, database })
    }

    fn commit(&self, numbers: Range<u64>, entry: &[u8], mut change: Bodies<'_>) -> Result<()> {
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        for number in numbers {
            let key = key(number);
            batch.insert(&self.entries, &key[..], entry);
            match &mut change {
                Bodies::Insert(payload) => {
                    batch.insert(&self.bodies, key, payload.with(Header { number, ..Header::default() }));
                }
                Bodies::Keep => {}
                Bodies::Remove => batch.remove(&self.bodies, key),
            }
        }
        Ok(batch.commit()?)
    }

    fn read(&self, numbers: Range<u64>) -> Result<Vec<Vec<u8>>> {
        let read = |number: u64| {
            let key = key(number);
            self.entries.get(&key)?.context("an entry is missing")?;
            Ok(self.bodies.get(&key)?.map(|body| body.to_vec()).unwrap_or_default())
        };
        numbers.map(read).collect()
    }
}
