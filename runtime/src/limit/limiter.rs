//! The value of a limit on one node, and the record of when it was reached.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::names::Limit;
use crate::{
    contract::{Failure, Reason},
    time::{duration::millis, rate_limit::RateLimit},
};

/// How long `doctor` reports a limit after it was last reached.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Minimum interval between log lines about one limit.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// A limit's value on a node, through which it is also reported. Cheap to clone, and does not keep the node alive.
/// See [`NodeRef::limiter`](crate::NodeRef::limiter).
#[derive(Clone, Debug)]
pub struct Limiter {
    record: Arc<Record>,
    max: usize,
}

#[derive(Debug)]
struct Record {
    limit: Limit,
    /// The value in the node's settings.
    setting: Option<usize>,
    times_reached: AtomicU64,
    /// The value that was last reached. Two ports may have different ones.
    reached_max: AtomicUsize,
    created: Instant,
    /// The time after `created` at which the finding clears.
    reported_until_ms: AtomicU64,
    warnings: RateLimit,
}

/// The limiters of a node, in the order of [`Limit::ALL`].
#[derive(Debug)]
pub(crate) struct Limiters(Vec<Limiter>);

impl Limiter {
    pub(crate) fn new(limit: Limit, setting: Option<usize>) -> Self {
        let record = Record {
            limit,
            setting,
            times_reached: AtomicU64::new(0),
            reached_max: AtomicUsize::new(0),
            created: Instant::now(),
            reported_until_ms: AtomicU64::new(0),
            warnings: RateLimit::new(1, WARN_EVERY),
        };
        Self { record: Arc::new(record), max: setting.unwrap_or_else(|| limit.default_max()) }
    }

    /// Returns the value.
    #[must_use]
    pub const fn max(&self) -> usize {
        self.max
    }

    /// Returns the value in the node's settings, if they have one.
    #[must_use]
    pub fn setting(&self) -> Option<usize> {
        self.record.setting
    }

    /// Replaces the default with a listener's or service's own value. The node's setting still takes precedence.
    #[must_use]
    pub fn with_default(self, default: usize) -> Self {
        let max = self.setting().unwrap_or(default);
        self.with_max(max)
    }

    /// Replaces the value, for a limit that is derived from the setting or imposed from outside.
    #[must_use]
    pub fn with_max(self, max: usize) -> Self {
        Self { max, ..self }
    }

    /// Returns whether there is room beside `in_use` others. If not, [reports](Self::report) the limit.
    #[must_use]
    pub fn admits(&self, in_use: usize) -> bool {
        let has_room = in_use < self.max;
        if !has_room {
            self.report();
        }
        has_room
    }

    /// Reports that the limit was reached: in the metric, in the log at most every 10 s, and in `qmesh doctor`
    /// for 30 s.
    #[cold]
    pub fn report(&self) {
        let record = &*self.record;
        record.times_reached.fetch_add(1, Relaxed);
        // These two have log lines and findings with more detail.
        if matches!(record.limit, Limit::ServiceQueue | Limit::MemoryMib) {
            return;
        }
        record.reached_max.store(self.max, Relaxed);
        record.reported_until_ms.store(millis(record.created.elapsed() + REPORTED_FOR), Relaxed);
        if let Some(suppressed) = record.warnings.pass(Instant::now()) {
            let what = record.describe(self.max);
            tracing::warn!(target: "qmesh::limit", suppressed, "{what}; {}", record.limit.advice());
        }
    }

    /// [Reports](Self::report) the limit, and returns the failure for the caller: *not executed: overloaded*.
    #[must_use]
    pub fn refuse(&self) -> Failure {
        self.report();
        let detail = format!("the limit {}={} is reached; retry later", self.limit(), self.max);
        Failure::not_executed(Reason::Overloaded, detail)
    }

    /// Returns how often the limit was reached on this node.
    #[must_use]
    pub fn times_reached(&self) -> u64 {
        self.record.times_reached.load(Relaxed)
    }

    /// Returns the limit.
    #[must_use]
    pub fn limit(&self) -> Limit {
        self.record.limit
    }

    /// What `doctor` says, if the limit was reached recently.
    pub(crate) fn finding(&self) -> Option<String> {
        let record = &*self.record;
        let is_recent = millis(record.created.elapsed()) < record.reported_until_ms.load(Relaxed);
        is_recent.then(|| record.describe(record.reached_max.load(Relaxed)))
    }
}

impl Record {
    fn describe(&self, max: usize) -> String {
        format!("the limit {} was reached ({}: {max})", self.limit, self.limit.meaning())
    }
}

impl Limiters {
    /// A later setting of a limit replaces an earlier one.
    pub(crate) fn new(settings: &[(Limit, usize)]) -> Self {
        let setting = |limit| settings.iter().rfind(|(named, _)| *named == limit).map(|(_, max)| *max);
        Self(Limit::ALL.iter().map(|limit| Limiter::new(*limit, setting(*limit))).collect())
    }

    pub(crate) fn get(&self, limit: Limit) -> Limiter {
        self.0[limit as usize].clone()
    }

    pub(crate) fn all(&self) -> &[Limiter] {
        &self.0
    }
}
