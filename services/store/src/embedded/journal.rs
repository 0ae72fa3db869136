//! The journal: a write-ahead log of the batches that are not yet in the tables.
//!
//! A redb commit writes about eight scattered pages. A journal batch is a single write to preallocated space,
//! so it syncs as fast as the disk allows.
//!
//! Records are spread over sectors, each with its own checksum. Sector writes are atomic, so a torn write
//! leaves only valid sectors, some of them old. A sector with a wrong checksum is therefore damaged, even if
//! it is the last. Each sector records the table commit that it follows, so the next commit implicitly
//! empties the journal.

use std::{io, time::SystemTime};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    file::{Disk, JOURNAL, PAGE_BYTES},
    numbers::{length_at, length_bytes, low_half, u32_at, u64_at},
    record::{Epoch, Replay},
};
use crate::mailbox::{Change, RowKey};

/// Larger batches go directly to the tables, since writing them twice is slower than a commit.
const BATCH_BYTES_MAX: usize = 256 << 10;
const SECTOR_BYTES: usize = 512;
/// The bytes of records in a sector. The [`Trailer`] and the checksum follow.
const DATA_BYTES: usize = SECTOR_BYTES - 20;
const CHECKSUM_AT: usize = SECTOR_BYTES - 4;
const PAGE_DATA_BYTES: usize = PAGE_BYTES / SECTOR_BYTES * DATA_BYTES;
const CAPACITY: usize = ((4 << 20) / PAGE_BYTES - 1) * PAGE_DATA_BYTES;
/// The fill byte of unused sectors. Lost sectors tend to read as `00` or `ff`.
const BLANK: u8 = 0xa5;

/// The journal of one epoch, which is the time between two table commits.
pub(super) struct Journal {
    disk: Disk,
    epoch: Epoch,
    /// The total length of the records, and how much of that is synced.
    length: usize,
    synced: usize,
    /// The number of changes in the records.
    changes: usize,
    /// The record bytes in the last page. Writes cover whole pages, so the next write starts with these
    /// bytes.
    tail: Vec<u8>,
    /// The sectors of the last write.
    sectors: Vec<u8>,
    /// Whether a record, or the head of the file, is not synced yet.
    is_dirty: bool,
    /// The modification time of the file when the last record was known to be there.
    modified: Option<SystemTime>,
}

/// The journal as it is on the disk.
pub(super) struct Sectors {
    bytes: Vec<u8>,
    states: Vec<Sector>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sector {
    Blank,
    Intact(Trailer),
    Damaged,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Trailer {
    /// The table commit that the sector's records follow.
    commit: u64,
    /// Where the sector's records end, counted from the first record of the journal.
    end: usize,
    /// The records up to here were synced before the sector was written.
    synced: usize,
}

/// The [position](crate::position) of a file whose journal has this many changes after a table commit. The journal has
/// no room for 2^24 of them.
pub(super) const fn position(commit: u64, changes: usize) -> u64 {
    commit << 24 | changes as u64
}

// === impl Journal ===

impl Journal {
    /// An empty journal.
    pub(super) const fn new(disk: Disk, epoch: Epoch) -> Self {
        Self {
            disk,
            epoch,
            length: 0,
            synced: 0,
            changes: 0,
            tail: Vec::new(),
            sectors: Vec::new(),
            is_dirty: false,
            modified: None,
        }
    }

    /// Blanks all sectors. For a new file, this also preallocates the journal.
    pub(super) fn erase(disk: &Disk) -> io::Result<()> {
        // Write page by page. After a single large write, the OS would write back the same large range for
        // each later small change.
        JOURNAL.step_by(PAGE_BYTES).try_for_each(|offset| disk.write(offset, &[BLANK; PAGE_BYTES]))?;
        Ok(disk.sync_data()?)
    }

    /// Adds a batch without syncing it. Returns `false` if the batch does not fit.
    pub(super) fn append(&mut self, changes: &[(RowKey, Change)]) -> io::Result<bool> {
        let size = |(key, change): &(RowKey, Change)| match change {
            Change::Set { entry, body } => entry.len() + body.as_ref().map_or(0, Bytes::len),
            Change::Delete => key.mailbox.len(),
        };
        if changes.iter().map(size).sum::<usize>() > BATCH_BYTES_MAX {
            return Ok(false);
        }
        let start = self.length - self.tail.len();
        self.epoch.put(changes, &mut self.tail);
        let end = start + self.tail.len();
        if end > CAPACITY {
            self.tail.truncate(self.length - start);
            return Ok(false);
        }
        self.sectors.clear();
        for (first, data) in (start..).step_by(DATA_BYTES).zip(self.tail.chunks(DATA_BYTES)) {
            let trailer = Trailer { commit: self.epoch.commit, end: first + data.len(), synced: self.synced };
            trailer.put(data, &mut self.sectors);
        }
        self.sectors.resize(self.sectors.len().next_multiple_of(PAGE_BYTES), BLANK);
        self.disk.write(JOURNAL.start + (start / DATA_BYTES * SECTOR_BYTES) as u64, &self.sectors)?;
        // Flush, so that an unsynced record survives a process crash.
        self.disk.flush(0, usize::MAX)?;
        self.tail.drain(..self.tail.len() - end % PAGE_DATA_BYTES);
        (self.length, self.changes, self.is_dirty) = (end, self.changes + changes.len(), true);
        self.modified = self.disk.modified()?;
        Ok(true)
    }

    /// Fails if the file was overwritten, even with a copy that lacks only the last record. Reading that record
    /// waits for the disk, so it is skipped while the modification time stays the same.
    pub(super) fn check_file(&mut self) -> io::Result<()> {
        self.disk.check_unchanged()?;
        let modified = self.disk.modified()?;
        if let Some(last) = self.length.checked_sub(1).filter(|_| modified != self.modified) {
            let start = JOURNAL.start + (last / DATA_BYTES * SECTOR_BYTES) as u64;
            let found = Trailer::of(&self.disk.bytes(start..start + SECTOR_BYTES as u64)?);
            if found.is_none_or(|found| (found.commit, found.end) != (self.epoch.commit, self.length)) {
                return Err(self.disk.overwritten());
            }
            self.modified = modified;
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_dirty) {
            self.disk.sync_data()?;
            self.synced = self.length;
        }
        Ok(())
    }

    /// Empties the journal. Call it once the tables have stored all batches in `commit`, and the head of the
    /// file records that commit.
    pub(super) fn restart(&mut self, commit: u64) {
        self.tail.clear();
        (self.epoch.commit, self.length, self.synced, self.changes, self.is_dirty) = (commit, 0, 0, 0, true);
    }

    pub(super) const fn position(&self) -> u64 {
        position(self.epoch.commit, self.changes)
    }
}

// === impl Trailer ===

impl Trailer {
    /// Appends a sector.
    fn put(self, data: &[u8], sectors: &mut Vec<u8>) {
        let start = sectors.len();
        sectors.extend_from_slice(data);
        sectors.resize(start + DATA_BYTES, 0);
        sectors.extend(self.commit.to_le_bytes());
        sectors.extend([self.end, self.synced].map(length_bytes).as_flattened());
        sectors.extend(low_half(xxh3_64(&sectors[start..])).to_le_bytes());
    }

    fn of(sector: &[u8]) -> Option<Self> {
        let trailer = sector.get(DATA_BYTES..)?;
        Some(Self {
            commit: u64_at(trailer, 0)?,
            end: length_at(trailer, 8)?,
            synced: length_at(trailer, 12)?,
        })
    }
}

// === impl Sectors ===

impl Sectors {
    pub(super) fn read(disk: &Disk) -> io::Result<Self> {
        let bytes = disk.bytes(JOURNAL)?;
        let state = |(index, sector): (usize, &[u8])| {
            if sector == [BLANK; SECTOR_BYTES] {
                return Sector::Blank;
            }
            let is_in_place = |trailer: &Trailer| trailer.end.div_ceil(DATA_BYTES) == index + 1;
            let has_valid_checksum =
                || u32_at(sector, CHECKSUM_AT) == Some(low_half(xxh3_64(&sector[..CHECKSUM_AT])));
            Trailer::of(sector)
                .filter(|it| is_in_place(it) && has_valid_checksum())
                .map_or(Sector::Damaged, Sector::Intact)
        };
        let states = bytes.chunks(SECTOR_BYTES).enumerate().map(state).collect();
        Ok(Self { bytes, states })
    }

    /// The latest commit that any sector follows. That commit was synced before the sector was written.
    pub(super) fn latest_commit(&self) -> u64 {
        self.trailers().map(|trailer| trailer.commit).max().unwrap_or(0)
    }

    pub(super) fn has_damage(&self) -> bool {
        self.states.contains(&Sector::Damaged)
    }

    /// Returns the changes of an epoch, up to a torn write. If records are lost, the later records are still
    /// included.
    pub(super) fn replay(&self, epoch: Epoch) -> Replay {
        let current = || self.trailers().filter(|trailer| trailer.commit == epoch.commit);
        let written = self.written_length(epoch.commit);
        let end = current().map(|trailer| trailer.end).fold(written, usize::max);
        let sectors = self.bytes.chunks(SECTOR_BYTES).take(end.div_ceil(DATA_BYTES));
        let records = Vec::from_iter(sectors.map(|sector| &sector[..DATA_BYTES])).concat();
        let (mut replay, mut at) = (Replay::default(), 0);
        while let Some(length) = epoch.take(&records[at..written], &mut replay) {
            at += length;
        }
        // A damaged sector still marks the end of the records if its own trailer says they end there.
        let index = at / DATA_BYTES;
        let last = self.bytes.get(index * SECTOR_BYTES..).and_then(Trailer::of);
        let ends_here = last.is_some_and(|last| last.commit == epoch.commit && last.end == at);
        let is_damaged = self.states[index..written.div_ceil(DATA_BYTES)].contains(&Sector::Damaged);
        replay.has_loss = (is_damaged && !ends_here) || current().any(|trailer| trailer.synced > at);
        while replay.has_loss && at < end {
            at += epoch.take(&records[at..end], &mut replay).unwrap_or(1);
        }
        replay
    }

    /// Like [`replay`](Self::replay), for a format before 4.
    pub(super) fn replay_legacy(&self, epoch: u64) -> io::Result<Replay> {
        Replay::of_legacy_format(&self.bytes, epoch)
    }

    /// Returns an upper bound on the total length of the records that follow `commit`. The records end at the
    /// first sector that is outdated or not full.
    fn written_length(&self, commit: u64) -> usize {
        let mut written = 0;
        for state in &self.states {
            match state {
                Sector::Intact(trailer) if trailer.commit == commit => written = trailer.end,
                Sector::Damaged => written += DATA_BYTES,
                Sector::Intact(_) | Sector::Blank => break,
            }
            if !written.is_multiple_of(DATA_BYTES) {
                break;
            }
        }
        written
    }

    fn trailers(&self) -> impl Iterator<Item = Trailer> {
        self.states
            .iter()
            .filter_map(|state| if let Sector::Intact(trailer) = state { Some(*trailer) } else { None })
    }
}
