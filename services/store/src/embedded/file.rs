//! The file layout: a head, the journal, and redb's pages.

use std::{
    fs::{self, File},
    io,
    ops::{Bound::Unbounded, Range},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::SystemTime,
};

use parking_lot::Mutex;
use qmesh::files::{self, Access};
use redb::{BackendError, StorageBackend, backends::FileBackend};

#[cfg(target_os = "linux")]
use super::direct::Direct;

/// The minimum size of a redb page, which is always a power of two. The head occupies one page.
pub(super) const PAGE_BYTES: usize = 4096;
/// The byte range of the journal. redb's pages follow it.
pub(super) const JOURNAL: Range<u64> = PAGE_BYTES as u64..4 << 20;

/// Byte-level access to the whole file.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    bytes: Arc<dyn StorageBackend>,
    #[cfg(target_os = "linux")]
    direct: Option<Arc<Mutex<Direct>>>,
    has_failed: Arc<AtomicBool>,
    expected: Arc<Mutex<Expected>>,
    /// `None` for a simulated disk, and for a file that is only read.
    file: Option<Arc<NamedFile>>,
}

/// What the file has unless another process changes it. Only writing the head or setting the length could hide such
/// a change, so both check first.
#[derive(Debug, Default)]
struct Expected {
    /// The head as this process last wrote it.
    head: Vec<u8>,
    /// The length that this process last set or saw. A write past the end may have added to it.
    length: u64,
}

/// An open file, and the path at which the next start looks for it.
#[derive(Debug)]
struct NamedFile {
    file: File,
    path: PathBuf,
}

impl Disk {
    pub(crate) fn new(bytes: impl StorageBackend) -> Self {
        Self {
            bytes: Arc::new(bytes),
            #[cfg(target_os = "linux")]
            direct: None,
            has_failed: Arc::default(),
            expected: Arc::default(),
            file: None,
        }
    }

    #[cfg(target_os = "linux")]
    fn with_direct_io(self, direct: Option<Direct>) -> Self {
        Self { direct: direct.map(|direct| Arc::new(Mutex::new(direct))), ..self }
    }

    pub(super) fn len(&self) -> Result<u64, BackendError> {
        self.flush(0, usize::MAX)?;
        self.bytes.len()
    }

    /// The offset at which redb's pages end, excluding a torn last page.
    pub(super) fn pages_end(&self) -> Result<u64, BackendError> {
        let length = self.len()?.max(JOURNAL.end);
        Ok(length - length % PAGE_BYTES as u64)
    }

    pub(super) fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut expected = self.expected.lock();
        self.compare(&mut expected)?;
        self.flush(0, usize::MAX)?;
        self.run_write(|| self.bytes.set_len(length))?;
        expected.length = length;
        Ok(())
    }

    /// Reads a byte range of the file, padded with zeros past its end.
    pub(super) fn bytes(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let up_to = |end: u64| usize::try_from(end.saturating_sub(range.start)).map_err(io::Error::other);
        let (mut bytes, present) = (vec![0; up_to(range.end)?], up_to(self.len()?.min(range.end))?);
        if present > 0 {
            self.read(range.start, &mut bytes[..present])?;
        }
        Ok(bytes)
    }

    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.flush(offset, out.len())?;
        self.bytes.read(offset, out)
    }

    pub(super) fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        #[cfg(target_os = "linux")]
        if let Some(direct) = &self.direct {
            return self.run_write(|| Ok(direct.lock().write(offset, data)?));
        }
        self.run_write(|| self.bytes.write(offset, data))
    }

    /// Writes the start of the file, without syncing.
    pub(super) fn write_head(&self, bytes: Vec<u8>) -> io::Result<()> {
        let mut expected = self.expected.lock();
        self.compare(&mut expected)?;
        self.write(0, &bytes)?;
        expected.head = bytes;
        Ok(())
    }

    /// Fails if another process has truncated the file or copied another over it.
    pub(super) fn check_unchanged(&self) -> io::Result<()> {
        self.compare(&mut self.expected.lock())
    }

    fn compare(&self, expected: &mut Expected) -> io::Result<()> {
        let length = self.bytes.len()?;
        if length >= expected.length {
            let mut head = vec![0; expected.head.len()];
            self.bytes.read(0, &mut head)?;
            if head == expected.head {
                expected.length = length;
                return Ok(());
            }
        }
        Err(self.overwritten())
    }

    /// Stops all further writes, because another process has changed the file.
    pub(super) fn overwritten(&self) -> io::Error {
        self.has_failed.store(true, Relaxed);
        io::Error::other("it was overwritten or truncated while it was open")
    }

    pub(super) fn modified(&self) -> io::Result<Option<SystemTime>> {
        self.file.as_ref().map(|named| named.file.metadata()?.modified()).transpose()
    }

    /// Whether the file was deleted, moved or replaced, so that the next start would not find it.
    pub(super) fn is_detached(&self) -> io::Result<bool> {
        let Some(named) = &self.file else { return Ok(false) };
        match fs::metadata(&named.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            #[cfg(unix)]
            Ok(found) => {
                use std::os::unix::fs::MetadataExt as _;
                let open = named.file.metadata()?;
                Ok((found.dev(), found.ino()) != (open.dev(), open.ino()))
            }
            other => other.map(|_| false),
        }
    }

    pub(super) fn free_bytes(&self) -> io::Result<Option<u64>> {
        #[cfg(unix)]
        if let Some(named) = &self.file {
            let disk = rustix::fs::fstatvfs(&named.file)?;
            // Some file systems do not report a size.
            return Ok((disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize)));
        }
        Ok(None)
    }

    pub(super) fn sync_data(&self) -> Result<(), BackendError> {
        self.flush(0, usize::MAX)?;
        self.run_write(|| self.bytes.sync_data())
    }

    /// Passes all buffered writes in this byte range to the OS.
    #[cfg(target_os = "linux")]
    pub(super) fn flush(&self, offset: u64, length: usize) -> Result<(), BackendError> {
        match self.direct.as_deref().map(Mutex::lock) {
            Some(mut direct) if direct.overlaps_buffered(offset, length) => {
                self.run_write(|| Ok(direct.flush()?))
            }
            _ => Ok(()),
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) const fn flush(&self, _offset: u64, _length: usize) -> Result<(), BackendError> {
        Ok(())
    }

    /// Runs a write or sync. After a failure, rejects all further writes and syncs, including those that redb
    /// makes when it is dropped.
    fn run_write(&self, write: impl FnOnce() -> Result<(), BackendError>) -> Result<(), BackendError> {
        if self.has_failed.load(Relaxed) {
            return Err(io::Error::other("an earlier write or sync has failed").into());
        }
        write().inspect_err(|_| self.has_failed.store(true, Relaxed))
    }
}

/// The error for corrupt data.
pub(super) fn damage(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Opens and locks a file. The lock lasts until all its handles are dropped.
pub(super) fn open(path: &Path) -> Result<Disk, redb::Error> {
    lock_for_writing(path, File::options().read(true).write(true).open(path)?, path)
}

/// Opens a file for reading, with a lock that excludes writers.
pub(super) fn open_to_read(path: &Path) -> Result<Disk, redb::Error> {
    let backend = FileBackend::new(File::open(path)?);
    check_lock(backend.try_lock_shared_range(Unbounded, Unbounded))?;
    Ok(Disk::new(backend))
}

/// Creates a file unless it exists. The file gets its final name only after `fill` has synced it, so an
/// incomplete file with that name must be damaged.
pub(super) fn create<T>(
    path: &Path,
    fill: impl FnOnce(Disk) -> Result<T, redb::Error>,
) -> Result<Option<T>, redb::Error> {
    if path.try_exists()? {
        return Ok(None);
    }
    if let Ok(target) = fs::read_link(path) {
        return create(&path.parent().unwrap_or(path).join(target), fill);
    }
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".qmesh-partial");
    let file = files::open_or_create(temp_path.as_ref(), Access::DirectoryOwner)?;
    let disk = lock_for_writing(temp_path.as_ref(), file, path)?;
    // Check again: another process may have created the file before this process acquired the lock.
    let filled = path.try_exists().map_err(redb::Error::from).and_then(|exists| {
        if exists {
            return Ok(None);
        }
        disk.set_len(0).map_err(io::Error::from)?;
        fill(disk.clone()).map(Some)
    });
    if matches!(filled, Ok(Some(_))) {
        files::rename(temp_path.as_ref(), path)?;
    } else if Path::new(&temp_path).exists() {
        fs::remove_file(&temp_path)?;
    }
    filled
}

#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only direct I/O needs `path`"))]
fn lock_for_writing(path: &Path, file: File, final_path: &Path) -> Result<Disk, redb::Error> {
    let backend = FileBackend::new(file.try_clone()?);
    check_lock(backend.try_lock_range(Unbounded, Unbounded))?;
    let disk = Disk::new(backend);
    #[cfg(target_os = "linux")]
    let disk = disk.with_direct_io(Direct::open(path, file.try_clone()?));
    Ok(Disk { file: Some(Arc::new(NamedFile { file, path: std::path::absolute(final_path)? })), ..disk })
}

/// Checks that the lock was acquired. On a file system without locks this succeeds, and the operator must
/// ensure that only one process uses the file.
fn check_lock(locked: Result<bool, BackendError>) -> Result<(), redb::Error> {
    match locked.map_err(io::Error::from) {
        Ok(false) => Err(redb::Error::DatabaseAlreadyOpen),
        Err(why) if why.kind() != io::ErrorKind::Unsupported => Err(why.into()),
        Ok(true) | Err(_) => Ok(()),
    }
}
