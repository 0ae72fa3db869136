//! What a durable service knows about its store, for reports and metrics.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{load::commit_times::CommitTimes, store_health::StoreHealth};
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
/// Maximum unreadable entities in a report.
const REPORTED_KEYS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct StoreStatus {
    pub(crate) state: StateDescription,
    pub(crate) health: Arc<StoreHealth>,
    /// The number of operations that wait for a commit.
    pub(crate) queued: Arc<AtomicUsize>,
    inner: Mutex<Inner>,
    log: RateLimit,
}

#[derive(Debug, Default)]
struct Inner {
    report: StoreReport,
    committing_since: Option<Instant>,
    failed_at: Option<Instant>,
    times: CommitTimes,
}

impl StoreStatus {
    pub(crate) fn new(state: StateDescription) -> Self {
        let report = StoreReport { version: state.version, ..StoreReport::default() };
        let inner = Mutex::new(Inner { report, ..Inner::default() });
        Self {
            state,
            health: Arc::default(),
            queued: Arc::default(),
            inner,
            log: RateLimit::new(4, Duration::from_secs(1)),
        }
    }

    pub(crate) fn report(&self) -> StoreReport {
        let Inner { report, committing_since, failed_at, .. } = &*self.inner.lock();
        let is_recent = failed_at.is_some_and(|at| at.elapsed() < FAILURE_SHOWN);
        StoreReport {
            wait_ms: committing_since.map_or(0, |since| millis(since.elapsed())),
            failure: report.failure.clone().filter(|_| is_recent),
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

    /// How long a new operation would take.
    pub(super) fn expected_wait(&self, now: Instant) -> Duration {
        let inner = self.inner.lock();
        let elapsed = inner.committing_since.map_or(Duration::ZERO, |since| now - since);
        inner.times.expected_wait(self.queued.load(Relaxed), elapsed)
    }

    pub(crate) fn begin_commit(&self, operations: usize) {
        let mut inner = self.inner.lock();
        inner.committing_since = Some(Instant::now());
        inner.times.begin(operations);
    }

    /// Records the end of a commit, with the number of entities that it wrote.
    pub(crate) fn end_commit(&self, result: Result<usize, String>) {
        let mut inner = self.inner.lock();
        let took = inner.committing_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        inner.times.end(took);
        inner.report.commits += 1;
        inner.report.commit_us += micros(took);
        inner.report.writes += *result.as_ref().unwrap_or(&0) as u64;
        drop(inner);
        if result != Ok(0) {
            self.health.end_write(result.as_ref().err());
        }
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
