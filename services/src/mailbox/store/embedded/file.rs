//! The parts of the file: a head, the journal, and the pages of redb.

use std::{
    fs::{File, OpenOptions},
    io,
    ops::{Bound, Range},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use redb::{BackendError, StorageBackend};

use crate::mailbox::store::{FORMAT, StoreError, check_format};

/// A page of redb has a power of two of bytes, and at least this many. The head has one page.
pub(super) const PAGE_BYTES: usize = 4096;
/// Where the journal is. The pages of redb come after it.
pub(super) const JOURNAL: Range<u64> = PAGE_BYTES as u64..4 << 20;
/// The first bytes of the head. The format follows.
const MAGIC: &[u8; 16] = b"qmesh mailboxes\n";

/// The bytes of the whole file.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    bytes: Arc<dyn StorageBackend>,
    has_failed: Arc<AtomicBool>,
}

/// The part of the file that redb sees.
#[derive(Debug)]
pub(super) struct Pages(pub(super) Disk);

impl Disk {
    pub(super) fn new(bytes: impl StorageBackend) -> Self {
        Self { bytes: Arc::new(bytes), has_failed: Arc::default() }
    }

    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.bytes.read(offset, out)
    }

    pub(super) fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|| self.bytes.write(offset, data))
    }

    pub(super) fn sync_data(&self) -> Result<(), BackendError> {
        self.change(|| self.bytes.sync_data())
    }

    /// After one failure nothing is written or synced any more, not even when redb is dropped.
    fn change(&self, change: impl FnOnce() -> Result<(), BackendError>) -> Result<(), BackendError> {
        if self.has_failed.load(Relaxed) {
            return Err(io::Error::other("an earlier write or sync has failed").into());
        }
        change().inspect_err(|_| self.has_failed.store(true, Relaxed))
    }
}

/// Opens the file, or makes it.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.read(true).write(true).create(true).truncate(false).open(path)?;
    // The name of a new file has to be on disk, too.
    #[cfg(unix)]
    File::open(std::fs::canonicalize(path)?.parent().unwrap_or(path))?.sync_all()?;
    Ok(file)
}

/// Writes the head of a new file, and checks the head of any other.
pub(super) fn check_head(disk: &Disk) -> io::Result<Result<(), StoreError>> {
    let (length, mut head) = (disk.bytes.len()?, [0; PAGE_BYTES]);
    disk.read(0, &mut head[..usize::try_from(length).map_or(PAGE_BYTES, |length| length.min(PAGE_BYTES))])?;
    // A power cut while the file was made may have left zeros.
    if length <= JOURNAL.start && head == [0; PAGE_BYTES] {
        head[..20].copy_from_slice(&[&MAGIC[..], &FORMAT.to_le_bytes()].concat());
        disk.write(0, &head)?;
        disk.sync_data()?;
    }
    Ok(match head.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk) {
        Some(format) => check_format(u32::from_le_bytes(*format)),
        None => Err(StoreError::new("this is no file of mailboxes; name another file")),
    })
}

#[cfg(unix)]
pub(super) fn free_bytes(file: &File) -> io::Result<Option<u64>> {
    let disk = rustix::fs::fstatvfs(file)?;
    // Some file systems have no size.
    Ok((disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize)))
}

#[cfg(not(unix))]
pub(super) fn free_bytes(_file: &File) -> io::Result<Option<u64>> {
    Ok(None)
}

impl StorageBackend for Pages {
    /// A torn page at the end does not count.
    fn len(&self) -> Result<u64, BackendError> {
        let bytes = self.0.bytes.len()?.saturating_sub(JOURNAL.end);
        Ok(bytes - bytes % PAGE_BYTES as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(JOURNAL.end + offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.change(|| self.0.bytes.set_len(JOURNAL.end + len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(JOURNAL.end + offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.0.bytes.close()
    }

    // The ranges of locks are only names to redb, so they are not shifted.

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.bytes.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.bytes.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.bytes.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.bytes.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.bytes.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.bytes.query_lock_range(start, end)
    }
}
