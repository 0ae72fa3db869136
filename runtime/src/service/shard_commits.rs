//! The placement of keys in the shards of a store, and the commits of one shard.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::load::commit_times::CommitTimes;

/// A shard counts as stalled while a commit has been running for this long.
const SHARD_STALLED: Duration = Duration::from_secs(1);
/// Maximum operations that wait for a stalled shard. Further calls would fill the queue that all shards share.
const STALLED_OPERATIONS_MAX: usize = 256;

/// Returns the number of the shard that stores a key, from 0. It never changes for a given `count`.
#[must_use]
pub fn shard_of(key: &str, count: usize) -> usize {
    if count < 2 || key.is_empty() {
        return 0;
    }
    usize::try_from(xxh3_64(key.as_bytes()) % count as u64).unwrap_or_default()
}

#[derive(Debug, Default)]
pub(super) struct ShardCommits {
    /// The number of operations that wait for a commit.
    pub(super) queued: Arc<AtomicUsize>,
    /// Whether the last commit with a write has failed.
    pub(super) has_failed: bool,
    /// The start of the running search for due entities. It shows an outage without any call.
    pub(super) scanning_since: Option<Instant>,
    committing_since: Option<Instant>,
    times: CommitTimes,
}

impl ShardCommits {
    pub(super) fn begin(&mut self, operations: usize) {
        self.committing_since = Some(Instant::now());
        self.times.begin(operations);
    }

    /// Returns how long the commit took.
    pub(super) fn end(&mut self) -> Duration {
        let took = self.running_for(Instant::now());
        self.committing_since = None;
        self.times.end(took);
        took
    }

    pub(super) fn running_for(&self, now: Instant) -> Duration {
        self.committing_since.map_or(Duration::ZERO, |since| now - since)
    }

    /// How long the oldest running request has had no response.
    pub(super) fn silent_for(&self, now: Instant) -> Duration {
        self.running_for(now).max(self.scanning_since.map_or(Duration::ZERO, |since| now - since))
    }

    /// How long a new operation would take.
    pub(super) fn expected_wait(&self, now: Instant) -> Duration {
        self.times.expected_wait(self.queued.load(Relaxed), self.running_for(now))
    }

    pub(super) fn is_stalled_and_full(&self, now: Instant) -> bool {
        self.running_for(now) >= SHARD_STALLED && self.queued.load(Relaxed) >= STALLED_OPERATIONS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shard_of_a_key_is_fixed() {
        // The XXH3-64 of "a" is 0xe6c632b61e964e1f.
        assert_eq!([1, 2, 16, 256].map(|count| shard_of("a", count)), [0, 1, 0xf, 0x1f]);
        assert_eq!(shard_of("", 16), 0);
    }
}
