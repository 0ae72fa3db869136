//! A simulated disk, and helpers for the tests of this crate and of the mailbox service.

#![expect(clippy::unwrap_used, reason = "only tests use this module")]

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt as _, rngs::StdRng};
use redb::{BackendError, StorageBackend};

use crate::{
    embedded::{self, Embedded, Verification},
    mailbox::{Batch, Change, RowKey, Seq, Store, StoreError},
};

pub const PAGE: usize = 4096;
/// The offset at which the journal ends and redb's header starts.
pub const TABLES: usize = 4 << 20;

/// A simulated disk that can fail a chosen sync and lose power.
#[derive(Clone, Debug, Default)]
pub struct Disk(pub Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
pub struct DiskState {
    /// The contents that reads see, including writes that are not yet synced.
    pub cached: Vec<u8>,
    /// The contents at the last successful sync.
    pub synced: Vec<u8>,
    /// Which sync fails, counted from 1.
    pub fails_at: Option<u32>,
    pub syncs: u32,
    /// Whether the disk never loses power, so that `synced` is not needed.
    pub keeps_power: bool,
}

/// Damage to a file.
#[derive(Debug)]
pub enum Corruption {
    Flip(usize, u8),
    Zero(Range<usize>),
    Truncate(usize),
}

impl Corruption {
    /// Chooses damage to a file of this length, mostly in its [`used_pages`].
    pub fn random(length: usize, used: &[usize], rng: &mut StdRng) -> Self {
        let page = used[rng.random_range(0..used.len())];
        let at = match rng.random_range(0..20) {
            0 => rng.random_range(0..length),
            1 => rng.random_range(0..60),
            2 => TABLES + rng.random_range(0..320),
            // The keys and pointers of a page come first.
            3..8 => page + rng.random_range(0..128),
            _ => page + rng.random_range(0..PAGE),
        };
        match rng.random_range(0..10) {
            0 => Self::Truncate(at),
            1 => Self::Zero(at / 512 * 512..(at / 512 + 1) * 512),
            2 | 3 => Self::Zero(at / PAGE * PAGE..(at / PAGE + 1) * PAGE),
            _ => Self::Flip(at, 1 << rng.random_range(0..8)),
        }
    }

    pub fn apply(&self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        match self {
            Self::Flip(at, bit) => bytes[*at] ^= bit,
            Self::Zero(range) => bytes[range.clone()].fill(0),
            Self::Truncate(length) => bytes.truncate(*length),
        }
        bytes
    }
}

impl Disk {
    pub fn open(&self) -> Result<Embedded, StoreError> {
        let is_new = self.0.lock().cached.is_empty();
        Embedded::on(self.clone(), is_new)
    }

    /// Opens the store on this disk. An empty disk counts as damaged.
    pub fn open_existing(&self) -> Result<Embedded, StoreError> {
        Embedded::on(self.clone(), false)
    }

    /// Copies the intact rows to `new`.
    pub fn salvage_into(&self, new: &Self) -> Verification {
        embedded::salvage(&embedded::Disk::new(self.clone()), embedded::Disk::new(new.clone())).unwrap()
    }

    /// Makes one later sync fail. With 1, it is the next.
    pub fn fail_sync(&self, nth: u32) {
        let state = &mut *self.0.lock();
        state.fails_at = Some(state.syncs + nth);
    }

    /// The disk after a power loss. Each unsynced sector, and any unsynced tail, is randomly kept or lost.
    pub fn after_power_cut(&self, rng: &mut StdRng) -> Self {
        let state = self.0.lock();
        let mut survived = state.synced.clone();
        if rng.random() {
            survived.resize(state.cached.len().max(survived.len()), 0);
        }
        let survival_rate = [0.0, 0.5, 0.95][rng.random_range(0..3)];
        for (old, new) in survived.as_chunks_mut::<512>().0.iter_mut().zip(state.cached.as_chunks::<512>().0)
        {
            if old != new && rng.random_bool(survival_rate) {
                old.copy_from_slice(new);
            }
        }
        Self(Arc::new(Mutex::new(DiskState {
            cached: survived.clone(),
            synced: survived,
            ..DiskState::default()
        })))
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().cached.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let (state, offset) = (self.0.lock(), usize::try_from(offset).unwrap());
        out.copy_from_slice(
            state.cached.get(offset..offset + out.len()).ok_or_else(|| io::Error::other("past the end"))?,
        );
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.lock().cached.resize(usize::try_from(len).unwrap(), 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let state = &mut *self.0.lock();
        state.syncs += 1;
        if state.fails_at == Some(state.syncs) {
            return Err(io::Error::other("the disk is on fire").into());
        }
        if !state.keeps_power {
            state.synced.clone_from(&state.cached);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let (cached, offset) = (&mut self.0.lock().cached, usize::try_from(offset).unwrap());
        cached.resize(cached.len().max(offset + data.len()), 0);
        cached[offset..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

pub fn disk_with(bytes: Vec<u8>) -> Disk {
    Disk(Arc::new(Mutex::new(DiskState { cached: bytes, keeps_power: true, ..DiskState::default() })))
}

pub fn bytes_of(disk: &Disk) -> Vec<u8> {
    disk.0.lock().cached.clone()
}

/// The offsets of the head, of the journal's records that follow `commit`, and of the non-empty table pages.
pub fn used_pages(bytes: &[u8], commit: &[u8]) -> Vec<usize> {
    let is_used = |start: &usize| {
        let page = &bytes[*start..][..PAGE];
        let is_old_journal = (2 * PAGE..TABLES).contains(start) && page[492..500] != *commit;
        !is_old_journal && page != [0; PAGE] && page != [0xff; PAGE]
    };
    (0..bytes.len()).step_by(PAGE).filter(is_used).collect()
}

pub fn key(mailbox: &str, at: u64) -> RowKey {
    RowKey { mailbox: mailbox.into(), seq: Seq { at, origin: u32::MAX } }
}

pub fn set(entry: &'static str, body: Option<Bytes>) -> Change {
    Change::Set { entry: entry.into(), body }
}

pub async fn apply(
    store: &mut impl Store,
    changes: Vec<(RowKey, Change)>,
    reads: &[RowKey],
) -> Vec<Option<(Bytes, Bytes)>> {
    let applied = store.apply(Batch { changes, reads: reads.to_vec(), is_synced: true }).await.unwrap();
    assert_eq!(applied.lost, []);
    applied.rows.into_iter().map(|row| row.map(|row| (row.entry, row.body))).collect()
}
