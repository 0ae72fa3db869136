//! The rows of an open file. Recent changes are in the journal and the memtable, and older rows are in the
//! tables.

use std::io;

use bytes::Bytes;

use super::{
    file::Disk,
    head::{Head, ParsedHead, State},
    inspection::Inspection,
    journal::{Journal, position},
    memtable::{LatestChange, Memtable},
    pages::{PageSums, Pages},
    record::Epoch,
    scan::{FoundRow, scan},
    tables::{Reader, Tables},
};
use crate::{
    checksums::is_sound,
    mailbox::{Applied, Batch, Change, Row, RowKey},
};

/// A smaller file is never compacted.
const COMPACT_BYTES_MIN: u64 = 12 << 20;

pub(super) struct Rows {
    disk: Disk,
    head: Head,
    tables: Tables,
    journal: Journal,
    memtable: Memtable,
    /// Whether the last batch was empty.
    is_idle: bool,
    /// The position after the last synced changes. Before the first, the one that the file had before it was opened.
    pub(super) position: u64,
}

impl Rows {
    /// Creates an empty store on an empty disk.
    pub(super) fn create(disk: Disk) -> Result<Self, redb::Error> {
        let pages = Pages::new(disk.clone(), PageSums::default());
        Self::start(disk, Head::new(), pages, &[], true)
    }

    /// Opens the store and replays the journal. A file that may have lost rows is left unmodified.
    pub(super) fn open(disk: Disk) -> Result<Self, redb::Error> {
        let parsed_head = ParsedHead::read(&disk)?;
        let inspection = Inspection::of_mailboxes(&disk, parsed_head)?.check()?;
        let damaged = rewrites_for_damaged_rows(&disk, parsed_head, &inspection)?;
        let Inspection { snapshot, sums, mut replay, has_damaged_sectors, .. } = inspection;
        let position = position(snapshot.commit().unwrap_or(0), replay.changes.len());
        replay.changes.extend(damaged);
        let mut head = parsed_head.head().unwrap_or_else(Head::new);
        if head.state != State::Opening {
            (head.state, head.commit) = (State::Opening, snapshot.commit().unwrap_or(0));
            // Sync first: after a kill, the commit that the head is about to record may still be only in the
            // page cache.
            disk.sync_data().map_err(io::Error::from)?;
        }
        head.write(&disk)?;
        disk.sync_data().map_err(io::Error::from)?;
        let pages = Pages::new(disk.clone(), sums);
        snapshot.install(&pages)?;
        Ok(Self { position, ..Self::start(disk, head, pages, &replay.changes, has_damaged_sectors)? })
    }

    fn start(
        disk: Disk,
        head: Head,
        pages: Pages,
        changes: &[(RowKey, Change)],
        needs_erasing: bool,
    ) -> Result<Self, redb::Error> {
        let (mut tables, mut memtable) = (Tables::open(pages, head.salt)?, Memtable::default());
        memtable.record(changes, false);
        // Commit even without changes, to start a new epoch: the old journal may have complete records after
        // a torn record, and they must never be replayed.
        let commit = tables.commit(&memtable)?;
        if needs_erasing {
            Journal::erase(&disk)?;
        }
        let head = Head { state: State::Open, commit, ..head };
        head.write(&disk)?;
        disk.sync_data().map_err(io::Error::from)?;
        let journal = Journal::new(disk.clone(), Epoch { salt: head.salt, commit });
        Ok(Self { disk, head, tables, journal, memtable: Memtable::default(), is_idle: false, position: 0 })
    }

    pub(super) const fn id(&self) -> u64 {
        self.head.id
    }

    pub(super) fn apply(
        &mut self,
        Batch { changes, reads, is_synced }: Batch,
    ) -> Result<Applied, redb::Error> {
        self.journal.check_file()?;
        let was_idle = std::mem::replace(&mut self.is_idle, changes.is_empty() && reads.is_empty());
        let is_in_journal = changes.is_empty() || self.journal.append(&changes)?;
        self.memtable.record(&changes, is_in_journal);
        if !is_in_journal {
            self.commit_memtable()?;
        } else if is_synced {
            self.journal.sync()?;
        }
        if is_synced && !changes.is_empty() {
            self.position = self.journal.position();
        }
        if was_idle && self.is_idle {
            self.compact()?;
        }
        let free_bytes = self.disk.free_bytes()?;
        let free_bytes = free_bytes.map(|free| free.saturating_sub(self.tables.rewrite_bytes()));
        Ok(Applied { rows: self.read(&reads)?, lost: Vec::new(), free_bytes })
    }

    pub(super) fn is_detached(&self) -> io::Result<bool> {
        self.disk.is_detached()
    }

    pub(super) fn swap_owner(&mut self, expected: &str, new: String) -> Result<String, redb::Error> {
        if self.tables.owner == expected && new != expected {
            self.tables.owner = new;
            self.commit_memtable()?;
        }
        Ok(self.tables.owner.clone())
    }

    /// Returns the tables, after committing all pending changes.
    pub(super) fn tables(&mut self) -> Result<&mut Tables, redb::Error> {
        if !self.memtable.is_empty() {
            self.commit_memtable()?;
        }
        Ok(&mut self.tables)
    }

    pub(super) fn close(mut self) -> Result<(), redb::Error> {
        self.journal.check_file()?;
        self.tables()?;
        self.tables.close()?;
        Head { state: State::Closed, ..self.head }.write(&self.disk)?;
        Ok(self.disk.sync_data().map_err(io::Error::from)?)
    }

    /// Moves the recent changes into the tables, and so empties the journal.
    fn commit_memtable(&mut self) -> Result<(), redb::Error> {
        self.journal.check_file()?;
        self.head.commit = self.tables.commit(&self.memtable)?;
        // Pass the head to the OS before any send is confirmed to its sender. The next sync makes the head
        // durable.
        self.head.write(&self.disk)?;
        self.memtable.clear();
        self.journal.restart(self.head.commit);
        Ok(())
    }

    fn read(&self, keys: &[RowKey]) -> Result<Vec<Option<Row>>, redb::Error> {
        let mut reader = None;
        let mut stored = |key| match &reader {
            Some(reader) => Reader::row(reader, key),
            None => reader.insert(self.tables.reader()?).row(key),
        };
        let read = |key| {
            let Some(change) = self.memtable.get(key) else { return stored(key) };
            let LatestChange::Set { entry, body } = change else { return Ok(None) };
            let body = match body {
                Some(body) => Bytes::copy_from_slice(body),
                None => stored(key)?.map(|row| row.body).unwrap_or_default(),
            };
            Ok(Some(Row { seq: key.seq, entry: Bytes::copy_from_slice(entry), body }))
        };
        keys.iter().map(read).collect()
    }

    /// Returns the space of deleted messages to the file system.
    fn compact(&mut self) -> Result<(), redb::Error> {
        let bytes = self.disk.pages_end().map_err(io::Error::from)?;
        if bytes < COMPACT_BYTES_MIN { Ok(()) } else { self.tables()?.compact_if_drained() }
    }
}

/// Returns changes that rewrite each damaged row. The mailbox service then detects the damage when it reads
/// the row, because it verifies checksums of its own. Some damaged rows would pass that verification, such as
/// rows written before format 4. The entry of such a row is emptied.
fn rewrites_for_damaged_rows(
    disk: &Disk,
    parsed_head: ParsedHead,
    inspection: &Inspection,
) -> Result<Vec<(RowKey, Change)>, redb::Error> {
    let mut changes = Vec::new();
    if inspection.may_have_damaged_rows(parsed_head) {
        scan(disk, inspection, &mut |FoundRow { mailbox, row, damage, .. }| {
            if damage.is_any() {
                let entry = if is_sound(&row) { Bytes::new() } else { row.entry };
                changes.push((RowKey { mailbox, seq: row.seq }, Change::Set { entry, body: Some(row.body) }));
            }
            Ok(())
        })?;
    }
    if !changes.is_empty() {
        tracing::warn!(target: "qmesh::mailbox", rows = changes.len(), "the mailbox file has damaged rows; check its disk");
    }
    Ok(changes)
}
