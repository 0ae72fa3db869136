//! The position of a node's last confirmed write to a store, in a file of the node's folder.
//!
//! A store that is behind this position is an older copy. The node's generation reveals that too, but is synced and
//! therefore advances only every few seconds. The position is written before each confirmation and never synced, so it
//! survives a crash of the process. After a crash of the host it may be too low, which at most misses a copy.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use qmesh::files::{self, Access};
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::xxh3_64;

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
const FORMAT: u64 = 1;
const RECORD_BYTES: usize = 48;

/// Changes take effect in memory, and reach the file with [`save`](Self::save). The default has no file.
#[derive(Clone, Default)]
pub(crate) struct Position {
    state: Arc<Mutex<State>>,
    file: Option<Arc<Mutex<PositionFile>>>,
}

#[derive(Default)]
struct State {
    record: Record,
    /// The position before a rollback that the operator has yet to accept.
    lost: Option<Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// Identifies the node's counters in a database.
    pub(crate) writer: u64,
    /// One for each connection that commits. A file uses only the first. Mailboxes in a database have the time of the
    /// write as the second.
    pub(crate) counts: [u64; 2],
    /// Whether the store was found to be behind, and the node has yet to record that in the store.
    pub(crate) has_rollback: bool,
}

struct PositionFile {
    path: PathBuf,
    file: File,
    saved: Option<Record>,
    has_warned: bool,
}

// === impl Position ===

impl Position {
    /// Reads the position in the store with this id. A node that cannot keep it still has the generation, so a failure is
    /// only logged.
    pub(crate) async fn open(folder: Option<&Path>, store: u64) -> Self {
        let Some(folder) = folder else { return Self::default() };
        let path = folder.join(format!("store-{store:016x}.position"));
        let opening = spawn_blocking({
            let path = path.clone();
            move || PositionFile::open(path)
        });
        match opening.await.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(file) => Self {
                state: Arc::new(State { record: file.saved.unwrap_or_default(), lost: None }.into()),
                file: Some(Arc::new(file.into())),
            },
            Err(why) => {
                warn_of_failure(&path, &why);
                Self::default()
            }
        }
    }

    pub(crate) fn get(&self) -> Record {
        self.state.lock().record
    }

    /// Notes a confirmed write, after which the store has this count.
    pub(crate) fn advance(&self, lane: usize, count: u64) {
        let known = &mut self.state.lock().record.counts[lane];
        *known = count.max(*known);
    }

    /// Compares a count that was `found` in the store with the one that was `expected` before reading it. After a
    /// rollback, the position continues from the store's, but only in memory until the loss is accepted.
    pub(crate) fn check(&self, lane: usize, expected: u64, found: u64) {
        if found < expected {
            let mut state = self.state.lock();
            state.lost = Some(state.for_next_opening());
            state.record.has_rollback = true;
            if state.record.counts[lane] == expected {
                state.record.counts[lane] = found;
            }
        }
    }

    /// Continues with new counters, unless it has these.
    #[cfg(feature = "postgres")]
    pub(crate) fn change_writer(&self, writer: u64) {
        let record = &mut self.state.lock().record;
        if record.writer != writer {
            (record.writer, record.counts) = (writer, [0; 2]);
        }
    }

    /// Also starts to save the position.
    pub(crate) fn clear_rollback(&self, is_accepted: bool) {
        let mut state = self.state.lock();
        state.record.has_rollback = false;
        if is_accepted && state.lost.take().is_none() {
            // An idle node has not compared its counts, which may include writes whose loss is now accepted.
            state.record.counts = [0; 2];
        }
        drop(state);
        let position = self.clone();
        drop(spawn_blocking(move || position.save_blocking()));
    }

    pub(crate) async fn save(&self) {
        let is_saved = |file: &Arc<Mutex<PositionFile>>| {
            file.try_lock().is_some_and(|file| file.saved == Some(self.state.lock().for_next_opening()))
        };
        if !self.file.as_ref().is_none_or(is_saved) {
            let position = self.clone();
            if let Err(why) = spawn_blocking(move || position.save_blocking()).await {
                tracing::debug!(target: "qmesh::store", %why, "the runtime has stopped before a position was saved");
            }
        }
    }

    pub(crate) fn save_blocking(&self) {
        let Some(mut file) = self.file.as_ref().map(|file| file.lock()) else { return };
        let record = self.state.lock().for_next_opening();
        if let Err(why) = file.write(record)
            && !std::mem::replace(&mut file.has_warned, true)
        {
            warn_of_failure(&file.path, &why);
        }
    }
}

fn warn_of_failure(path: &Path, why: &io::Error) {
    tracing::warn!(
        target: "qmesh::store", path = %path.display(), %why,
        "the position of the last write is not recorded, so after a crash the node may not notice a copy of the store \
         that lacks the last 2 s"
    );
}

// === impl State ===

impl State {
    /// The next opening may find another copy, which must have the lost writes too.
    fn for_next_opening(&self) -> Record {
        match self.lost {
            None => self.record,
            Some(lost) if lost.writer == self.record.writer => Record {
                counts: [0, 1].map(|lane| lost.counts[lane].max(self.record.counts[lane])),
                ..self.record
            },
            Some(lost) => Record { has_rollback: self.record.has_rollback, ..lost },
        }
    }
}

// === impl PositionFile ===

impl PositionFile {
    fn open(path: PathBuf) -> io::Result<Self> {
        let (file, mut bytes) = (files::open_or_create(&path, Access::DirectoryOwner)?, Vec::new());
        (&file).take(RECORD_BYTES as u64).read_to_end(&mut bytes)?;
        Ok(Self { path, file, saved: Record::parse(&bytes), has_warned: false })
    }

    fn write(&mut self, record: Record) -> io::Result<()> {
        if self.saved != Some(record) {
            self.file.rewind()?;
            self.file.write_all(&record.to_bytes())?;
            self.saved = Some(record);
        }
        Ok(())
    }
}

// === impl Record ===

impl Record {
    /// `None` for a new file, and for one that a crash of the host has left empty or torn.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let [_format, writer, first, second, has_rollback, _checksum] =
            <[[u8; 8]; 6]>::try_from(bytes.as_chunks().0).ok()?.map(u64::from_le_bytes);
        let record = Self { writer, counts: [first, second], has_rollback: has_rollback != 0 };
        (record.to_bytes() == bytes).then_some(record)
    }

    fn to_bytes(self) -> Vec<u8> {
        let numbers = [FORMAT, self.writer, self.counts[0], self.counts[1], self.has_rollback.into()];
        let mut bytes = numbers.map(u64::to_le_bytes).concat();
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes
    }
}

impl Default for Record {
    fn default() -> Self {
        Self { writer: rand::random(), counts: [0; 2], has_rollback: false }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const FORMAT_1: &[u8] = include_bytes!("../tests/store-1.position");

    #[tokio::test]
    async fn a_format_1_file_opens_and_a_torn_one_counts_as_new() {
        let folder = tempfile::tempdir().unwrap();
        let open = async |bytes: &[u8]| {
            fs::write(folder.path().join("store-00000000000000ff.position"), bytes).unwrap();
            Position::open(Some(folder.path()), 255).await.get()
        };
        assert_eq!(open(FORMAT_1).await, Record { writer: 7, counts: [300, 2], has_rollback: true });
        for at in 0..RECORD_BYTES {
            let mut torn = FORMAT_1.to_vec();
            torn[at] ^= 1;
            assert_eq!(open(&torn).await.counts, [0; 2], "byte {at}");
            assert_eq!(open(&FORMAT_1[..at]).await.counts, [0; 2], "{at} bytes");
        }
    }

    #[tokio::test]
    async fn a_rollback_outlasts_the_process_until_it_is_accepted() {
        let folder = tempfile::tempdir().unwrap();
        let open = async || Position::open(Some(folder.path()), 1).await;
        let first = open().await;
        first.advance(1, 5);
        first.check(1, 5, 5);
        assert!(!first.get().has_rollback);
        first.check(1, 5, 4);
        first.save().await;
        let second = open().await;
        assert_eq!((second.get().counts, second.get().has_rollback), ([0, 5], true));
        second.check(1, 5, 4);
        for (is_accepted, count) in [(false, 5), (true, 4)] {
            second.clear_rollback(is_accepted);
            second.save().await;
            let saved = open().await.get();
            assert_eq!((saved.counts, saved.has_rollback), ([0, count], false));
        }
    }
}
