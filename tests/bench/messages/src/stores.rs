//! Compares embedded stores on the reads and writes that a mailbox performs.

mod fjall;
mod redb;

use std::{ops::Range, path::Path, process, time::Duration};

use anyhow::{Result, ensure};
use qmesh_bench_harness::usage::Process;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    child::{Child, Role},
    compare::Trial,
    figures::{self, Figure, Figures},
    payload::{self, Header, LARGE_BYTES, Payload},
};

pub(crate) const SYSTEMS: &[&str] = &["redb", "fjall"];
pub(crate) const LOADS: [Load; 4] = [
    Load { batch: 1, bytes: 100 },
    Load { batch: 64, bytes: 100 },
    Load { batch: 1, bytes: LARGE_BYTES },
    Load { batch: 64, bytes: LARGE_BYTES },
];

const MAILBOX: &str = "bench";
/// The cache size, the same as in the mailbox's embedded store.
const CACHE_BYTES: usize = 32 << 20;
/// The approximate size of an entry, which holds the delivery state of a message.
const ENTRY_BYTES: usize = 96;
/// The number of messages that are always pending in the store.
const BACKLOG: u64 = 1024;

/// Messages of one size, in batches of one size.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    batch: u64,
    bytes: usize,
}

/// The operation that a batch applies to message bodies. A batch always writes the entries, because the entry
/// of a deleted message is kept for deduplication.
enum Bodies<'a> {
    Insert(&'a mut Payload),
    Keep,
    Remove,
}

/// Stores entries and bodies by message sequence number.
trait Store: Sized {
    fn open(folder: &Path) -> Result<Self>;
    /// Changes messages in one transaction, and syncs it.
    fn commit(&self, numbers: Range<u64>, entry: &[u8], bodies: Bodies<'_>) -> Result<()>;
    /// Reads the entries and bodies of messages, and returns the bodies.
    fn read(&self, numbers: Range<u64>) -> Result<Vec<Vec<u8>>>;
}

/// Measures in a separate process, to isolate the store's memory use.
pub(crate) async fn measure(load: Load, Trial { system, time, folder }: Trial<'_>) -> Result<Figures> {
    Child::start(&Role::Store { system: system.into(), folder: folder.into(), load, time })?
        .receive_report()
        .await
}

/// Runs the measurement in the child process.
pub(crate) fn work(system: &str, folder: &Path, load: Load, time: Duration) -> Result<Figures> {
    match system {
        "redb" => run::<redb::Redb>(folder, load, time),
        _ => run::<fjall::Fjall>(folder, load, time),
    }
}

fn run<S: Store>(folder: &Path, Load { batch, bytes }: Load, time: Duration) -> Result<Figures> {
    let (store, mut payload) = (S::open(folder)?, Payload::new(bytes));
    let [sent, leased, done] = [(); 3].map(|()| Payload::new(ENTRY_BYTES).with(Header::default()).to_vec());
    store.commit(0..BACKLOG, &sent, Bodies::Insert(&mut payload))?;
    let (begin, mut first) = (Instant::now(), 0);
    while begin.elapsed() < time {
        let oldest = first..first + batch;
        store.commit(oldest.start + BACKLOG..oldest.end + BACKLOG, &sent, Bodies::Insert(&mut payload))?;
        store.commit(oldest.clone(), &leased, Bodies::Keep)?;
        for (number, body) in oldest.clone().zip(store.read(oldest.clone())?) {
            ensure!(Header::of(&body, bytes)?.number == number, "message {number} has the wrong body");
        }
        store.commit(oldest, &done, Bodies::Remove)?;
        first += batch;
    }
    let time = begin.elapsed();
    ensure!(store.read(first - batch..first)?.iter().all(Vec::is_empty), "a deleted body is still there");
    Ok(Figures::from([
        // Each message takes three operations: it is inserted, leased and removed.
        (Figure::OpsPerS, figures::per_second(first * 3, time)),
        (Figure::RssMb, Process::new(process::id())?.peak_resident_bytes()? as f64 / 1e6),
        (Figure::DiskMb, figures::disk_bytes(folder) as f64 / 1e6),
    ]))
}

// === impl Load ===

impl Load {
    pub(crate) fn name(self) -> String {
        format!("batches of {}, {}", self.batch, payload::size(self.bytes))
    }
}
