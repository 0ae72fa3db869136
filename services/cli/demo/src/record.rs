//! The record of a worker: a file with a line for each batch that it executed. The file survives
//! the worker.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use parking_lot::Mutex;

/// The record file of this worker, opened for appending. Concurrent appends are not atomic everywhere, for
/// example under Wine.
#[derive(Debug)]
pub(crate) struct Record(Mutex<File>);

impl Record {
    /// Creates the record of the worker `name`.
    pub(crate) fn create(data: &Path, name: &str) -> anyhow::Result<Self> {
        let path = path(data, name);
        let file = File::options().create(true).append(true).open(&path);
        let file = file.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self(Mutex::new(file)))
    }

    /// Appends a batch with a single write(2): when this returns, the line survives a SIGKILL.
    pub(crate) fn append(&self, batch: u64) -> io::Result<()> {
        let line = format!("{batch}\n");
        let written = self.0.lock().write(line.as_bytes())?;
        if written < line.len() {
            return Err(io::Error::new(io::ErrorKind::WriteZero, "only a part of the line was written"));
        }
        Ok(())
    }
}

/// Reads the batches that the worker `name` executed, in order.
pub(crate) fn read(data: &Path, name: &str) -> anyhow::Result<Vec<u64>> {
    let path = path(data, name);
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let batch =
        |line: &str| line.parse().with_context(|| format!("{}: `{line}` is not a batch", path.display()));
    text.lines().map(batch).collect()
}

fn path(data: &Path, name: &str) -> PathBuf {
    data.join(format!("{name}.executed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appended_batches_are_read_in_order_including_duplicates() {
        let data = tempfile::tempdir().unwrap();
        let record = Record::create(data.path(), "words-1").unwrap();
        for batch in [7, 3, 7] {
            record.append(batch).unwrap();
        }
        assert_eq!(read(data.path(), "words-1").unwrap(), [7, 3, 7]);
    }

    #[test]
    fn a_process_without_a_record_is_an_error() {
        let data = tempfile::tempdir().unwrap();
        assert!(read(data.path(), "words-1").unwrap_err().to_string().contains("words-1.executed"));
    }
}
