//! The figures measured for one system under one load.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// The results of one measurement.
pub(crate) type Figures = BTreeMap<Figure, f64>;

/// A kind of result. Each comparison has a table for each kind that it measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Figure {
    SyncedPerS,
    DeliveredPerS,
    OpsPerS,
    P50Us,
    P99Us,
    ServerCpuUs,
    CpuUs,
    RssMb,
    DiskBytesPerMessage,
    DiskMb,
}

impl Figure {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::SyncedPerS => "synced messages per second",
            Self::DeliveredPerS => "deliveries per second",
            Self::OpsPerS => "operations per second",
            Self::P50Us => "send to delivery, p50 in µs",
            Self::P99Us => "send to delivery, p99 in µs",
            Self::ServerCpuUs => "CPU of the server, µs per message",
            Self::CpuUs => "CPU of all processes, µs per delivery",
            Self::RssMb => "most memory, MB",
            Self::DiskBytesPerMessage => "disk, bytes per message",
            Self::DiskMb => "disk at the end, MB",
        }
    }
}

/// Computes p50 and p99 from latencies in nanoseconds.
pub(crate) fn latencies(mut times_ns: Vec<u64>) -> Result<Figures> {
    ensure!(!times_ns.is_empty(), "no message was timed");
    times_ns.sort_unstable();
    let at = |percent: usize| times_ns[(times_ns.len() * percent).div_ceil(100) - 1] as f64 / 1e3;
    Ok([(Figure::P50Us, at(50)), (Figure::P99Us, at(99))].into())
}

pub(crate) fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64()
}

pub(crate) fn micros_each(count: u64, time: Duration) -> f64 {
    time.as_secs_f64() * 1e6 / count as f64
}

/// Returns the disk space allocated to the files in a directory. Holes and concurrently deleted files count
/// as zero.
pub(crate) fn disk_bytes(folder: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_vanished) => 0,
    };
    fs::read_dir(folder).into_iter().flatten().flatten().map(bytes).sum()
}
