//! An open state file. A commit is one synced write to the journal. A checkpoint commits the tables, and so
//! empties the journal.

use std::{collections::HashMap, fs::File, io, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use qmesh::{
    Failure,
    durable::{Action, Applied, Operation, Row, Write},
};
use xxhash_rust::xxh3::xxh3_64;

use super::tables::{self, Tables};
use crate::{
    embedded::{
        file::{Disk, damage, is_linked},
        journal::{Journal, Sectors},
        numbers::{u32_at, u64_at},
        record::Epoch,
    },
    encoding::{decode, encode},
    format::new_state_id,
    mailbox::{Change, RowKey, Seq},
};

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
const FORMAT: u32 = 1;
/// The first bytes of the head. The format, the id, the hash of the service's name and a checksum follow.
const MAGIC: &[u8; 16] = b"qmesh entities\n\0";
const HEAD_BYTES: u64 = 44;

pub(super) struct OpenFile {
    id: u64,
    /// Held for a whole commit. Readers need only `tables`, so they do not wait for a sync.
    writer: Mutex<Writer>,
    tables: Mutex<Tables>,
    file: Option<File>,
}

struct Writer {
    journal: Journal,
    /// The tokens of the active entities.
    tokens: HashMap<Arc<str>, u64>,
    last_token: u64,
}

fn head(id: u64, service: &str) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &FORMAT.to_le_bytes(), &id.to_le_bytes()].concat();
    bytes.extend(xxh3_64(service.as_bytes()).to_le_bytes());
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

/// Checks the head, and returns the id.
fn read_head(disk: &Disk, service: &str) -> io::Result<u64> {
    let bytes = disk.bytes(0..HEAD_BYTES)?;
    let (id, is_intact) =
        (u64_at(&bytes, 20).unwrap_or(0), u64_at(&bytes, 36) == Some(xxh3_64(&bytes[..36])));
    match u32_at(&bytes, 16).filter(|_| bytes.starts_with(MAGIC)) {
        _ if bytes == head(id, service) => Ok(id),
        Some(FORMAT) if is_intact => {
            Err(io::Error::other("it belongs to another service; give each its own file"))
        }
        Some(format) if format > FORMAT => {
            Err(io::Error::other(format!("it has format {format}, which needs a later version of qmesh")))
        }
        _ => Err(damage("the head is lost, or this is not a state file")),
    }
}

impl OpenFile {
    pub(super) fn create(disk: Disk, file: Option<File>, service: &str) -> Result<Self, redb::Error> {
        let id = new_state_id();
        disk.write(0, &head(id, service)).map_err(io::Error::from)?;
        Journal::erase(&disk)?;
        Self::start(Tables::open(&disk)?, disk, file, id)
    }

    pub(super) fn open(disk: Disk, file: Option<File>, service: &str) -> Result<Self, redb::Error> {
        let (id, sectors) = (read_head(&disk, service)?, Sectors::read(&disk)?);
        let tables = Tables::open(&disk)?;
        if tables.epoch == 0 || sectors.latest_commit() > tables.epoch {
            return Err(damage("its tables have lost commits").into());
        }
        let replay = sectors.replay(Epoch { salt: id, commit: tables.epoch });
        if replay.has_loss || replay.damage.iter().any(|damage| damage.is_any()) {
            return Err(damage("its journal has lost commits").into());
        }
        let write = |(key, change): (RowKey, Change)| match change {
            Change::Set { entry, .. } => Ok((key.mailbox, decode(&entry).map_err(damage)?)),
            Change::Delete => Err(damage("its journal has an unknown record")),
        };
        tables.write(&replay.changes.into_iter().map(write).collect::<io::Result<Vec<_>>>()?)?;
        let file = Self::start(tables, disk.clone(), file, id)?;
        if sectors.has_damage() {
            Journal::erase(&disk)?;
        }
        Ok(file)
    }

    /// Starts a new epoch, so that no record after a torn one is ever replayed.
    fn start(mut tables: Tables, disk: Disk, file: Option<File>, id: u64) -> Result<Self, redb::Error> {
        let journal = Journal::new(disk, Epoch { salt: id, commit: tables.checkpoint()? });
        // Tokens from before a reopening must not become valid again.
        let writer = Writer { journal, tokens: HashMap::new(), last_token: rand::random::<u64>() >> 1 };
        Ok(Self { id, writer: writer.into(), tables: tables.into(), file })
    }

    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }

    /// Returns `None` instead of writing to a deleted file.
    pub(super) fn commit(&self, operations: Vec<Operation>) -> Result<Option<Vec<Applied>>, redb::Error> {
        let Writer { journal, tokens, last_token } = &mut *self.writer.lock();
        let (mut results, mut writes) = (Vec::with_capacity(operations.len()), Vec::<(_, Write)>::new());
        for Operation { key, action } in operations {
            results.push(match action {
                Action::Claim => {
                    *last_token += 1;
                    let record = self.tables().record(&key)?;
                    tokens.insert(key, *last_token);
                    Applied::Claimed(*last_token, record)
                }
                Action::Check(token) | Action::Write(token, _) | Action::Release(token)
                    if tokens.get(&key) != Some(&token) =>
                {
                    Applied::Fenced
                }
                Action::Check(_) => Applied::Done,
                Action::Release(_) => tokens.remove(&key).map_or(Applied::Fenced, |_| Applied::Done),
                Action::Write(_, write) => {
                    writes.push((key, write));
                    Applied::Done
                }
            });
        }
        if writes.is_empty() {
            return Ok(Some(results));
        }
        if self.file.as_ref().map(is_linked).transpose()? == Some(false) {
            return Ok(None);
        }
        let change = |(key, write): &(Arc<str>, Write)| {
            (
                RowKey { mailbox: Arc::clone(key), seq: Seq::default() },
                Change::Set { entry: encode(write), body: None },
            )
        };
        let is_in_journal = journal.append(&writes.iter().map(change).collect::<Vec<_>>())?;
        if is_in_journal {
            journal.sync()?;
        }
        let mut tables = self.tables();
        tables.write(&writes)?;
        if !is_in_journal {
            journal.restart(tables.checkpoint()?);
        }
        Ok(Some(results))
    }

    /// Passes the rows of one snapshot to `send`, until that returns `false`. Commits continue meanwhile.
    pub(super) fn export(&self, send: &mut dyn FnMut(Row) -> bool) -> Result<(), redb::Error> {
        let snapshot = {
            let (mut writer, mut tables) = (self.writer.lock(), self.tables());
            writer.journal.restart(tables.checkpoint()?);
            tables.snapshot()?
        };
        tables::export(&snapshot, send)
    }

    /// Replaces all rows. Commits wait meanwhile. The inner error is the failure of `next`.
    pub(super) fn import(
        &self,
        next: &mut dyn FnMut() -> Result<Option<Row>, Failure>,
    ) -> Result<Result<(), Failure>, redb::Error> {
        let (mut writer, mut tables) = (self.writer.lock(), self.tables());
        writer.journal.restart(tables.checkpoint()?);
        tables.clear()?;
        loop {
            match next() {
                Ok(Some(row)) => tables.insert(row)?,
                Ok(None) => break,
                Err(failure) => return tables.roll_back().map(|()| Err(failure)),
            }
        }
        writer.tokens.clear();
        writer.journal.restart(tables.checkpoint()?);
        Ok(Ok(()))
    }
}
