//! A caller's exact counts of first attempts, for the stable version and for the canary.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    report::{Latency, policy::CanaryFigures},
    time::duration::micros,
};

/// The version that got a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Stable,
    Canary,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Success,
    /// The service returned an error that is no server fault, or the caller stopped waiting.
    Error,
    Failure,
}

/// The attempts at one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) calls: u64,
    pub(crate) failures: u64,
    pub(crate) errors: u64,
    /// A histogram of the attempts that did not fail, without the network's round trip.
    pub(crate) latencies: Vec<(u16, u64)>,
    /// The attempts that have been in flight since before the previous report.
    pub(crate) overdue: u64,
}

/// The attempts of one caller since its previous report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) stable: Counts,
    pub(crate) canary: Counts,
    /// Whether some attempts stayed on the caller's node, and so were faster than any other can be.
    pub(crate) has_local: bool,
}

/// A caller's counts for one step of a rollout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StepReport {
    pub(crate) service: String,
    pub(crate) rollout: u64,
    pub(crate) step: usize,
    pub(crate) counts: Report,
}

/// Collects the next [`Report`].
#[derive(Debug, Default)]
pub(crate) struct Counter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    report: Report,
    /// The number of reports so far.
    period: u64,
    /// By side, the attempts in flight that began in this period.
    recent: [u64; 2],
}

/// An attempt in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    pub(crate) side: Side,
    period: u64,
}

impl Counter {
    pub(crate) fn begin(&self, side: Side, is_local: bool) -> Begun {
        let mut state = self.0.lock();
        state.recent[side as usize] += 1;
        state.report.has_local |= is_local;
        Begun { side, period: state.period }
    }

    /// Records that an attempt is no longer awaited.
    pub(crate) fn release(&self, Begun { side, period }: Begun) {
        let mut state = self.0.lock();
        if period == state.period {
            state.recent[side as usize] -= 1;
        } else {
            state.report.side(side).overdue -= 1;
        }
    }

    pub(crate) fn count(&self, side: Side, end: End, latency: Option<Duration>) {
        self.0.lock().report.side(side).count(end, latency);
    }

    /// Returns the counts since the last call, unless there are none.
    pub(crate) fn take(&self) -> Option<Report> {
        let mut state = self.0.lock();
        let mut report = std::mem::take(&mut state.report);
        for side in [Side::Stable, Side::Canary] {
            let recent = std::mem::take(&mut state.recent[side as usize]);
            state.report.side(side).overdue = report.side(side).overdue + recent;
        }
        state.period += 1;
        Some(report).filter(|report| *report != Report::default())
    }
}

impl Report {
    pub(crate) const fn side(&mut self, side: Side) -> &mut Counts {
        match side {
            Side::Stable => &mut self.stable,
            Side::Canary => &mut self.canary,
        }
    }
}

impl Counts {
    pub(crate) fn count(&mut self, end: End, latency: Option<Duration>) {
        self.calls += 1;
        self.failures += u64::from(end == End::Failure);
        self.errors += u64::from(end == End::Error);
        if let Some(latency) = latency.filter(|_| end != End::Failure) {
            Latency::add(&mut self.latencies, &[(Latency::bucket(micros(latency)), 1)]);
        }
    }

    /// Adds counts that another node has sent.
    pub(crate) fn add(&mut self, more: &Self) {
        let failures = more.failures.min(more.calls);
        self.calls = self.calls.saturating_add(more.calls);
        self.failures = self.failures.saturating_add(failures);
        self.errors = self.errors.saturating_add(more.errors.min(more.calls - failures));
        self.overdue = self.overdue.saturating_add(more.overdue);
        for (bucket, count) in &more.latencies {
            Latency::add(&mut self.latencies, &[((*bucket).min(crate::report::BUCKETS - 1), *count)]);
        }
    }

    pub(crate) fn figures(&self) -> CanaryFigures {
        let Self { calls, failures, errors, .. } = *self;
        let [p50_us, p99_us] = [0.5, 0.99].map(|share| Latency::quantile_us(&self.latencies, share));
        CanaryFigures { calls, failures, service_errors: errors, p50_us, p99_us }
    }
}
