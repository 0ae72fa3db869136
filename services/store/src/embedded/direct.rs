//! Direct I/O: writes that bypass the page cache.
//!
//! Every write is synced soon, so copying it to the page cache only adds time. For large messages, the copy
//! takes longer than the disk write. However, a direct write blocks until the disk has the data, so a
//! commit's pages are buffered and coalesced first.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, IoSlice},
    ops::Range,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use rustix::{
    fs::OFlags,
    io::{pwritev, retry_on_intr},
};

use super::file::PAGE_BYTES;

/// Maximum bytes of pages buffered for direct writes. Beyond it, they are written early.
const BUFFERED_BYTES_MAX: usize = 8 << 20;
/// Runs of adjacent pages that are shorter than this go through the page cache, and the sync writes them all
/// at once.
const RUN_BYTES_MIN: usize = 32 << 10;
/// Maximum buffers that the OS accepts in one vectored write.
const PIECES_MAX: usize = 1024;

/// Buffers page writes, and writes them with direct I/O.
#[derive(Debug)]
pub(super) struct Direct {
    /// `None` once the file system has rejected a direct write.
    direct: Option<File>,
    /// The same file, opened normally: writes go through the page cache.
    cached: File,
    /// The buffered pages. The vector never reallocates, so they stay aligned.
    buffer: Vec<u8>,
    /// Maps file offsets to ranges of the buffer.
    pieces: BTreeMap<u64, Range<usize>>,
}

impl Direct {
    /// Opens the file a second time. `None` if its file system has no direct writes.
    pub(super) fn open(path: &Path, cached: File) -> Option<Self> {
        let flags = OFlags::DIRECT.bits().cast_signed();
        let direct = OpenOptions::new().write(true).custom_flags(flags).open(path).ok()?;
        let buffer = Vec::with_capacity(BUFFERED_BYTES_MAX + PAGE_BYTES);
        let mut this = Self { direct: Some(direct), cached, buffer, pieces: BTreeMap::new() };
        this.buffer.resize(this.start(), 0);
        Some(this)
    }

    /// The index of the first page-aligned byte in the buffer.
    fn start(&self) -> usize {
        self.buffer.as_ptr().addr().wrapping_neg() % PAGE_BYTES
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.overlaps_buffered(offset, data.len())
            || self.buffer.len() + data.len() > self.buffer.capacity()
        {
            self.flush()?;
        }
        let is_aligned = offset.is_multiple_of(PAGE_BYTES as u64) && data.len().is_multiple_of(PAGE_BYTES);
        if !is_aligned || !(1..=BUFFERED_BYTES_MAX).contains(&data.len()) {
            return self.cached.write_all_at(data, offset);
        }
        self.pieces.insert(offset, self.buffer.len()..self.buffer.len() + data.len());
        self.buffer.extend_from_slice(data);
        Ok(())
    }

    /// Whether any byte in this range of the file is still buffered.
    pub(super) fn overlaps_buffered(&self, offset: u64, length: usize) -> bool {
        let before_end = self.pieces.range(..offset + length as u64).next_back();
        before_end.is_some_and(|(start, piece)| start + piece.len() as u64 > offset)
    }

    /// Writes all buffered pages. They still need a sync.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let pieces = Vec::from_iter(std::mem::take(&mut self.pieces));
        for run in pieces.chunk_by(|(offset, piece), (next, _)| offset + piece.len() as u64 == *next) {
            let bytes: usize = run.iter().map(|(_, piece)| piece.len()).sum();
            let write_to = |file| {
                let slices = run.iter().map(|(_, piece)| IoSlice::new(&self.buffer[piece.clone()]));
                write_all(file, &mut Vec::from_iter(slices), run[0].0)
            };
            match self.direct.as_ref().filter(|_| pieces.len() == 1 || bytes >= RUN_BYTES_MIN).map(write_to) {
                // Fall back to the page cache: some file systems allow opening a file for direct I/O, but
                // then reject this page size.
                Some(Err(refused)) if refused.kind() == io::ErrorKind::InvalidInput => {
                    write_to(&self.cached)?;
                    self.direct = None;
                }
                written => written.unwrap_or_else(|| write_to(&self.cached))?,
            }
        }
        self.buffer.truncate(self.start());
        Ok(())
    }
}

fn write_all(file: &File, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while !slices.is_empty() {
        let written = retry_on_intr(|| pwritev(file, &slices[..slices.len().min(PIECES_MAX)], offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut slices, written);
        offset += written as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_file_has_the_last_write_of_each_byte() {
        // Use the directory of the test binary, because the temporary directory may be in memory, without
        // support for direct I/O.
        let folder = std::env::current_exe().unwrap().parent().unwrap().to_owned();
        let file = tempfile::NamedTempFile::new_in(folder).unwrap();
        let mut model = vec![0; 24 << 20];
        file.as_file().set_len(model.len() as u64).unwrap();
        let mut direct = Direct::open(file.path(), file.reopen().unwrap()).unwrap();
        let mut write = |offset: usize, data: Vec<u8>| {
            direct.write(offset as u64, &data).unwrap();
            model[offset..][..data.len()].copy_from_slice(&data);
        };
        // More pieces than fit in one write, and more bytes than fit in the buffer.
        (0..3000_u16)
            .rev()
            .for_each(|page| write(usize::from(page) * PAGE_BYTES, page.to_le_bytes().repeat(2048)));
        write(PAGE_BYTES, vec![1; BUFFERED_BYTES_MAX + PAGE_BYTES]);
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..300 {
            let unit = if rng.random_ratio(1, 5) { 1000 } else { PAGE_BYTES };
            write(rng.random_range(0..300) * unit, vec![rng.random(); rng.random_range(0..12) * unit]);
        }
        direct.flush().unwrap();
        assert!(std::fs::read(file.path()).unwrap() == model);
    }
}
