//! An open state file. A commit is one synced write to the journal. A checkpoint commits the tables, and so
//! empties the journal.

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, MutexGuard};
use qmesh::{
    Failure,
    durable::{Action, Applied, Operation, Row, Write},
};

use super::{
    head::Head,
    tables::{self, Tables},
};
use crate::{
    embedded::{
        file::{Disk, damage},
        inspection::Inspection,
        journal::{Journal, position},
        pages::{PageSums, Pages},
        record::Epoch,
    },
    encoding::{decode, encode},
    mailbox::{Change, RowKey, Seq},
};

pub(super) struct OpenFile {
    disk: Disk,
    head: Head,
    /// The mesh that owns the file. Reading it does not wait for an import.
    owner: Mutex<String>,
    /// Held for a whole commit. Readers need only `tables`, so they do not wait for a sync.
    writer: Mutex<Writer>,
    tables: Mutex<Tables>,
    /// The position after the last write. Before the first, the one that the file had before it was opened.
    position: AtomicU64,
}

struct Writer {
    journal: Journal,
    /// The tokens of the active entities.
    tokens: HashMap<Arc<str>, u64>,
    last_token: u64,
}

/// Decodes a change of the journal.
pub(super) fn write_of((key, change): (RowKey, Change)) -> io::Result<(Arc<str>, Write)> {
    match change {
        Change::Set { entry, .. } => Ok((key.mailbox, decode(&entry).map_err(damage)?)),
        Change::Delete => Err(damage("its journal has an unknown record")),
    }
}

impl OpenFile {
    pub(super) fn create(disk: Disk, service: &str) -> Result<Self, redb::Error> {
        let tables = Tables::open(Pages::new(disk.clone(), PageSums::default()))?;
        Self::start(tables, disk, Head::new(None).for_service(service)?, true)
    }

    /// Checks every page, and replays the journal. A damaged file is left unmodified.
    pub(super) fn open(disk: Disk, service: &str) -> Result<Self, redb::Error> {
        let (head, inspection) = Head::inspect(&disk)?;
        let Inspection { snapshot, sums, replay, has_damaged_sectors, .. } = inspection.check()?;
        let head = head.expect("a damaged head is a problem").for_service(service)?;
        let position = position(snapshot.meta("epoch").unwrap_or(0), replay.changes.len()).into();
        let writes = replay.changes.into_iter().map(write_of).collect::<io::Result<Vec<_>>>()?;
        // After a kill, the checkpoint that becomes the only one may still be only in the page cache.
        disk.sync_data().map_err(io::Error::from)?;
        let pages = Pages::new(disk.clone(), sums);
        snapshot.install(&pages)?;
        let tables = Tables::open(pages)?;
        tables.write(&writes)?;
        Ok(Self { position, ..Self::start(tables, disk, head, has_damaged_sectors)? })
    }

    /// Starts a new epoch, so that no record after a torn one is ever replayed.
    pub(super) fn start(
        mut tables: Tables,
        disk: Disk,
        head: Head,
        needs_erasing: bool,
    ) -> Result<Self, redb::Error> {
        let head = Head { checkpoint: tables.checkpoint()?, ..head };
        disk.write_head(head.to_bytes())?;
        if needs_erasing {
            Journal::erase(&disk)?;
        }
        let journal = Journal::new(disk.clone(), Epoch { salt: head.id, commit: head.checkpoint });
        // Tokens from before a reopening must not become valid again.
        let writer = Writer { journal, tokens: HashMap::new(), last_token: rand::random::<u64>() >> 1 };
        Ok(Self {
            disk,
            head,
            owner: tables.owner()?.into(),
            writer: writer.into(),
            tables: tables.into(),
            position: 0.into(),
        })
    }

    fn checkpoint(&self, journal: &mut Journal, tables: &mut Tables) -> Result<(), redb::Error> {
        journal.check_file()?;
        let checkpoint = tables.checkpoint()?;
        self.disk.write_head(Head { checkpoint, ..self.head }.to_bytes())?;
        journal.restart(checkpoint);
        Ok(())
    }

    pub(super) const fn id(&self) -> u64 {
        self.head.id
    }

    pub(super) fn position(&self) -> u64 {
        self.position.load(Relaxed)
    }

    /// Returns the result of `work`, or `None` if the next start would not find the file.
    pub(super) fn if_attached<T>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, redb::Error>,
    ) -> Result<Option<T>, redb::Error> {
        // A running commit or import checks the file itself.
        self.writer.try_lock().map_or(Ok(()), |mut writer| writer.journal.check_file())?;
        // The first check keeps refused writes out of the export that saves the data.
        if self.disk.is_detached()? {
            return Ok(None);
        }
        let result = work(self)?;
        Ok((!self.disk.is_detached()?).then_some(result))
    }

    pub(super) fn swap_owner(&self, expected: &str, new: String) -> Result<String, redb::Error> {
        let mut owner = self.owner.lock();
        if *owner == expected && new != expected {
            let (mut writer, mut tables) = (self.writer.lock(), self.tables());
            tables.set_owner(&new)?;
            self.checkpoint(&mut writer.journal, &mut tables)?;
            *owner = new;
        }
        Ok(owner.clone())
    }

    pub(super) fn build_index(&self) -> Result<bool, redb::Error> {
        let (mut writer, mut tables) = (self.writer.lock(), self.tables());
        if !tables.is_indexed() {
            tables.index_page()?;
            if tables.is_indexed() {
                self.checkpoint(&mut writer.journal, &mut tables)?;
            }
        }
        Ok(tables.is_indexed())
    }

    pub(super) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }

    pub(super) fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, redb::Error> {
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
            return Ok(results);
        }
        journal.check_file()?;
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
            self.checkpoint(journal, &mut tables)?;
        }
        self.position.store(journal.position(), Relaxed);
        Ok(results)
    }

    /// Passes the rows of one snapshot to `send`, until that returns `false`. Commits continue meanwhile.
    pub(super) fn export(&self, send: &mut dyn FnMut(Row) -> bool) -> Result<(), redb::Error> {
        let snapshot = {
            let (mut writer, mut tables) = (self.writer.lock(), self.tables());
            self.checkpoint(&mut writer.journal, &mut tables)?;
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
        self.checkpoint(&mut writer.journal, &mut tables)?;
        tables.clear()?;
        loop {
            match next() {
                Ok(Some(row)) => tables.insert(row)?,
                Ok(None) => break,
                Err(failure) => return tables.roll_back().map(|()| Err(failure)),
            }
        }
        writer.tokens.clear();
        self.checkpoint(&mut writer.journal, &mut tables)?;
        Ok(Ok(()))
    }
}
