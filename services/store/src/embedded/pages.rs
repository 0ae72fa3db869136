//! The part of the file that redb sees. redb trusts what it reads, so each page is verified against its last
//! known checksum.

use std::io;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    file::{Disk, JOURNAL, PAGE_BYTES, damage},
    numbers::low_half,
};

/// The storage backend for redb. It takes no locks: the store has locked the whole file.
#[derive(Debug)]
pub(super) struct Pages {
    disk: Disk,
    sums: Mutex<PageSums>,
}

/// A checksum for each 4 KiB page that the store has inspected or written, and 0 for the other pages.
#[derive(Debug, Default)]
pub(super) struct PageSums(Vec<u32>);

// === impl Pages ===

impl Pages {
    pub(super) const fn new(disk: Disk, sums: PageSums) -> Self {
        Self { disk, sums: Mutex::new(sums) }
    }
}

impl StorageBackend for Pages {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.disk.pages_end()? - JOURNAL.end)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.disk.read(JOURNAL.end + offset, out)?;
        Ok(self.sums.lock().check(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.sums.lock().0.truncate(index(len));
        self.disk.set_len(JOURNAL.end + len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.disk.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.sums.lock().record(offset, data);
        self.disk.write(JOURNAL.end + offset, data)
    }
}

// === impl PageSums ===

impl PageSums {
    /// Records the checksums of these pages. `offset` must be page-aligned. Only redb's header is shorter
    /// than a page, and it has no checksum.
    pub(super) fn record(&mut self, offset: u64, data: &[u8]) {
        let (first, pages) = (index(offset), data.chunks(PAGE_BYTES));
        self.0.resize(self.0.len().max(first + pages.len()), 0);
        for (known, page) in self.0[first..].iter_mut().zip(pages) {
            *known = if page.len() == PAGE_BYTES { sum(page) } else { 0 };
        }
    }

    fn check(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut pages = self.0.iter().skip(index(offset)).zip(data.as_chunks::<PAGE_BYTES>().0);
        if pages.all(|(known, page)| *known == 0 || *known == sum(page)) {
            return Ok(());
        }
        Err(damage(format!("the page at byte {} has changed on the disk", JOURNAL.end + offset)))
    }
}

fn index(offset: u64) -> usize {
    usize::try_from(offset / PAGE_BYTES as u64).unwrap_or(usize::MAX)
}

fn sum(page: &[u8]) -> u32 {
    low_half(xxh3_64(page)).max(1)
}
