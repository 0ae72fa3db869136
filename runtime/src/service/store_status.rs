//! What a durable service knows about its store, for reports and metrics.

use std::{
    fmt::Display,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    shard_commits::{ShardCommits, shard_of},
    store_health::StoreHealth,
};
use crate::{
    description::StateDescription,
    events,
    report::StoreReport,
    time::{
        duration::{micros, millis},
        rate_limit::RateLimit,
    },
};

/// How long a failure of the store stays in the report.
const FAILURE_SHOWN: Duration = Duration::from_secs(10);
/// The expected wait for a stalled shard that takes no further calls. It exceeds any usual timeout.
const STALLED_SHARD_WAIT: Duration = Duration::from_hours(1);
/// A shard that has not answered for this long is reported as a failure.
const SHARD_SILENCE_REPORTED: Duration = Duration::from_secs(3);
/// Maximum unreadable entities in a report.
const REPORTED_KEYS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct StoreStatus {
    pub(crate) state: StateDescription,
    pub(crate) health: Arc<StoreHealth>,
    inner: Mutex<Inner>,
    log: RateLimit,
}

#[derive(Debug, Default)]
struct Inner {
    report: StoreReport,
    failed_at: Option<Instant>,
    /// Empty until the store is open.
    shards: Vec<ShardCommits>,
}

impl StoreStatus {
    pub(crate) fn new(state: StateDescription) -> Self {
        let report = StoreReport { version: state.version, ..StoreReport::default() };
        let inner = Mutex::new(Inner { report, ..Inner::default() });
        Self { state, health: Arc::default(), inner, log: RateLimit::new(4, Duration::from_secs(1)) }
    }

    pub(crate) fn report(&self) -> StoreReport {
        let Inner { report, failed_at, shards } = &*self.inner.lock();
        let is_recent = failed_at.is_some_and(|at| at.elapsed() < FAILURE_SHOWN);
        let silences = shards.iter().map(|shard| shard.silent_for(Instant::now())).enumerate();
        let mut silent = silences.filter(|(_, time)| shards.len() > 1 && *time >= SHARD_SILENCE_REPORTED);
        let silent =
            silent.next().map(|(it, time)| format!("shard {it} has not answered for {} s", time.as_secs()));
        StoreReport {
            wait_ms: shards.iter().map(|shard| millis(shard.running_for(Instant::now()))).max().unwrap_or(0),
            is_sharded: shards.len() > 1,
            failure: report.failure.clone().filter(|_| is_recent).or(silent),
            ..report.clone()
        }
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut StoreReport)) {
        change(&mut self.inner.lock().report);
    }

    /// Runs `log`, unless the service has logged too much recently.
    pub(crate) fn warn(&self, log: impl FnOnce()) {
        if self.log.pass(Instant::now()).is_some() {
            log();
        }
    }

    /// Begins to track the shards of an open store. Returns the counter of each one's waiting operations.
    pub(crate) fn reset_shards(&self, count: usize) -> Vec<Arc<AtomicUsize>> {
        let shards = &mut self.inner.lock().shards;
        *shards = std::iter::repeat_with(ShardCommits::default).take(count).collect();
        shards.iter().map(|shard| Arc::clone(&shard.queued)).collect()
    }

    /// How long a new operation on this key would take.
    pub(super) fn expected_wait(&self, key: &str, now: Instant) -> Duration {
        let shards = &self.inner.lock().shards;
        match shards.get(shard_of(key, shards.len())) {
            Some(shard) if shards.len() > 1 && shard.is_stalled_and_full(now) => STALLED_SHARD_WAIT,
            Some(shard) => shard.expected_wait(now),
            None => Duration::ZERO,
        }
    }

    /// Awaits a search of a shard for due entities.
    pub(crate) async fn scan<T>(&self, shard: usize, search: impl Future<Output = T>) -> T {
        self.inner.lock().shards[shard].scanning_since = Some(Instant::now());
        let found = search.await;
        self.inner.lock().shards[shard].scanning_since = None;
        found
    }

    pub(crate) fn begin_commit(&self, shard: usize, operations: usize) {
        self.inner.lock().shards[shard].begin(operations);
    }

    /// Records the end of a commit, with the number of entities that it wrote.
    pub(crate) fn end_commit(&self, shard: usize, result: Result<usize, String>) {
        let mut inner = self.inner.lock();
        let Inner { report, shards, .. } = &mut *inner;
        report.commits += 1;
        report.commit_us += micros(shards[shard].end());
        report.writes += *result.as_ref().unwrap_or(&0) as u64;
        if result != Ok(0) {
            shards[shard].has_failed = result.is_err();
            // The node stays ready while any shard works.
            if result.is_ok() || shards.iter().all(|shard| shard.has_failed) {
                self.health.end_write(result.as_ref().err());
            }
        }
        drop(inner);
        if let Err(why) = result {
            self.fail(&why);
        }
    }

    pub(crate) fn fail(&self, error: &dyn Display) {
        let (why, mut inner) = (events::why(error.to_string()), self.inner.lock());
        let is_new = inner.failed_at.replace(Instant::now()).is_none_or(|at| at.elapsed() >= FAILURE_SHOWN);
        inner.report.failures += 1;
        let has_other_cause = inner.report.failure.replace(why.clone()).is_some_and(|before| before != why);
        drop(inner);
        let log =
            || tracing::warn!(target: "qmesh::durable", why, "the store of a durable service has failed");
        if is_new {
            log();
        } else if has_other_cause {
            self.warn(log);
        }
    }

    pub(crate) fn set_unreadable(&self, key: &str, why: Option<&String>) {
        self.update(|StoreReport { unreadable, .. }| {
            unreadable.remove(key);
            if let Some(why) = why.filter(|_| unreadable.len() < REPORTED_KEYS_MAX) {
                unreadable.insert(key.to_owned(), events::why(why.as_str()));
            }
        });
    }
}
