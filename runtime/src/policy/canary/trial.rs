//! A judge's evidence about one rollout, and its decisions. Pure.
//!
//! Each step starts without evidence, and so does a new judge. A step passes only on evidence that the canary
//! is not worse, so lost reports can delay a rollout but cannot promote it.

use std::{collections::VecDeque, time::Duration};

use super::{
    comparison::{Comparison, Results},
    counts::{Counts, Report},
    progress::Progress,
};
use crate::{
    policy::model::Canary,
    report::{
        Latency,
        policy::{CanaryFigures, CanarySample},
    },
    time::duration::HumanDuration,
};

/// Interval at which callers report their counts of a canary, and the judge decides.
pub(crate) const CANARY_TICK: Duration = Duration::from_secs(1);
/// An interval of a canary's comparison lasts until both versions have had this many calls.
const INTERVAL_CALLS_MIN: u64 = 5;
/// Minimum intervals for a canary's step to pass.
const INTERVALS_MIN: u32 = 3;
/// Maximum intervals that a judge keeps for the console's chart.
const SAMPLES_MAX: usize = 120;
/// A canary is slower if it takes this many percent of the stable version's time, and also exceeds the margin.
const SLOWDOWN_PERCENT: u64 = 150;
/// Additional latency that a canary may always have.
const LATENCY_MARGIN_US: u64 = 1000;
/// The same, for a caller that serves the service itself.
const LOCAL_LATENCY_MARGIN_US: u64 = 5000;
/// The latencies are compared at p50, p90 and p99: these are the fractions of the calls that count as slow.
const SLOW_FRACTIONS: [f64; 3] = [0.5, 0.1, 0.01];
/// The tolerance for slow calls and for the service's own errors. The policy sets the one for failures.
const WIDE_TOLERANCE: f64 = 0.1;
/// A step waits while the canary has this many times its share of the overdue calls, which may yet fail.
const OVERDUE_FACTOR: f64 = 3.0;

#[derive(Debug)]
pub(crate) struct Trial {
    step: Step,
    pub(crate) samples: VecDeque<CanarySample>,
    /// Ticks since the last report.
    pub(crate) idle_ticks: u32,
}

/// The evidence of one step.
#[derive(Debug)]
struct Step {
    index: usize,
    ticks: u32,
    intervals: u32,
    open: Interval,
    /// The counts of the closed intervals.
    totals: Report,
    failures: Comparison,
    errors: Comparison,
    latencies: [Comparison; SLOW_FRACTIONS.len()],
}

#[derive(Debug, Default)]
struct Interval {
    counts: Report,
    /// The canary's latencies without the slowdown that it is allowed.
    discounted: Vec<(u16, u64)>,
}

/// What a judge makes of its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The step's time is not over.
    Hold,
    /// The time is over, but the evidence is insufficient.
    Wait(&'static str),
    Next(Progress, &'static str),
}

impl Trial {
    pub(crate) fn new(step: usize) -> Self {
        Self { step: Step::new(step), samples: VecDeque::new(), idle_ticks: 0 }
    }

    /// Starts over if the rollout has reached another step.
    pub(crate) fn follow(&mut self, step: usize) {
        if self.step.index != step {
            self.step = Step::new(step);
        }
    }

    pub(crate) fn add(&mut self, report: &Report) {
        self.idle_ticks = 0;
        let Interval { counts, discounted } = &mut self.step.open;
        // The hold starts at the canary's first call, so deployment time does not count.
        if report.canary.calls > 0 && counts.canary.calls == 0 && self.step.intervals == 0 {
            self.step.ticks = 0;
        }
        counts.stable.add(&report.stable);
        counts.canary.add(&report.canary);
        let margin = if report.has_local { LOCAL_LATENCY_MARGIN_US } else { LATENCY_MARGIN_US };
        for (bucket, count) in &report.canary.latencies {
            let us = Latency::upper_us(*bucket) - 1;
            let us = (us * 100 / SLOWDOWN_PERCENT).min(us.saturating_sub(margin));
            Latency::add(discounted, &[(Latency::bucket(us), *count)]);
        }
    }

    /// Evaluates the reports. Call it every [`CANARY_TICK`].
    pub(crate) fn tick(&mut self, canary: &Canary, unix_ms: u64) -> Decision {
        let step = &mut self.step;
        (step.ticks, self.idle_ticks) = (step.ticks.saturating_add(1), self.idle_ticks.saturating_add(1));
        let Report { stable, canary: counts, .. } = &mut step.open.counts;
        let overdue = [stable.overdue, counts.overdue];
        (stable.overdue, counts.overdue) = (0, 0);
        let has_new_evidence = stable.calls.min(counts.calls) >= INTERVAL_CALLS_MIN;
        if has_new_evidence {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back(CanarySample {
                unix_ms,
                stable: stable.figures(),
                canary: counts.figures(),
            });
            step.close_interval();
        }
        if let Some(why) = step.fault() {
            return Decision::Next(Progress::Aborted, why);
        }
        match step.obstacle(canary) {
            Decision::Next(..) if !has_new_evidence => Decision::Wait(TOO_FEW_CALLS),
            Decision::Next(..) if step.has_overdue_calls(canary, overdue) => Decision::Wait(OVERDUE),
            decision => decision,
        }
    }

    /// The figures of the current step: the stable version's, then the canary's.
    pub(crate) fn figures(&self) -> [CanaryFigures; 2] {
        let (mut totals, open) = (self.step.totals.clone(), &self.step.open.counts);
        totals.stable.add(&open.stable);
        totals.canary.add(&open.canary);
        [totals.stable.figures(), totals.canary.figures()]
    }

    /// Says what the step is waiting for, and whether its time is over.
    pub(crate) fn status(&self, canary: &Canary) -> (String, bool) {
        match self.step.obstacle(canary) {
            Decision::Hold => {
                let left = HumanDuration(canary.hold.saturating_sub(self.step.age()));
                (format!("the step lasts for at least another {left}"), false)
            }
            Decision::Wait(why) => (why.to_owned(), true),
            Decision::Next(..) => ("waiting for new calls, or for unanswered ones".to_owned(), true),
        }
    }
}

const TOO_FEW_CALLS: &str = "too few calls to show that the canary is as good as the stable version: send \
                             more traffic, or raise `tolerance`";
const OVERDUE: &str = "calls to the canary are still unanswered";

impl Step {
    fn new(index: usize) -> Self {
        Self {
            index,
            ticks: 0,
            intervals: 0,
            open: Interval::default(),
            totals: Report::default(),
            failures: Comparison::new(),
            errors: Comparison::new(),
            latencies: [const { Comparison::new() }; _],
        }
    }

    /// Counted in ticks, so that the time for which the judge was paused does not count.
    fn age(&self) -> Duration {
        CANARY_TICK * self.ticks
    }

    fn close_interval(&mut self) {
        let Interval { counts: Report { stable, canary, .. }, discounted } = std::mem::take(&mut self.open);
        let failures = |side: &Counts| Results { all: side.calls, bad: side.failures };
        let errors =
            |side: &Counts| Results { all: side.calls, bad: side.failures.saturating_add(side.errors) };
        self.failures.add(failures(&stable), failures(&canary));
        self.errors.add(errors(&stable), errors(&canary));
        let mut pooled = discounted.clone();
        Latency::add(&mut pooled, &stable.latencies);
        for (comparison, fraction) in self.latencies.iter_mut().zip(SLOW_FRACTIONS) {
            let slow_from = first_slow_bucket(&pooled, fraction);
            comparison.add(slow(&stable.latencies, slow_from), slow(&discounted, slow_from));
        }
        self.totals.stable.add(&stable);
        self.totals.canary.add(&canary);
        self.intervals = self.intervals.saturating_add(1);
    }

    fn fault(&self) -> Option<&'static str> {
        if self.failures.is_worse() {
            Some("it fails more often than the stable version")
        } else if self.errors.is_worse() {
            Some("it returns more errors than the stable version")
        } else {
            self.latencies.iter().any(Comparison::is_worse).then_some("it is slower than the stable version")
        }
    }

    /// Decides by the time and the closed intervals.
    fn obstacle(&self, canary: &Canary) -> Decision {
        // A service that has only streams has no latencies.
        let is_fast = |latency: &Comparison| latency.is_empty() || latency.is_within(WIDE_TOLERANCE);
        let is_good = self.intervals >= INTERVALS_MIN
            && self.failures.is_within(canary.tolerance.fraction())
            && self.errors.is_within(WIDE_TOLERANCE.max(canary.tolerance.fraction()))
            && self.latencies.iter().all(is_fast);
        let next = self.index.saturating_add(1);
        match (self.age() >= canary.hold, is_good) {
            (false, _) => Decision::Hold,
            (true, false) => Decision::Wait(TOO_FEW_CALLS),
            (true, true) => Decision::Next(
                if next < canary.steps.len() { Progress::Step(next) } else { Progress::Promoted },
                "it is as good as the stable version",
            ),
        }
    }

    fn has_overdue_calls(&self, canary: &Canary, [stable_overdue, overdue]: [u64; 2]) -> bool {
        let (stable_calls, calls) = (self.totals.stable.calls as f64, self.totals.canary.calls as f64);
        let expected = stable_overdue as f64 * calls / stable_calls;
        overdue as f64 > OVERDUE_FACTOR * expected + canary.tolerance.fraction() * calls
    }
}

/// Returns the bucket from which on closest to `fraction` of both versions' calls lie. The cut is always
/// between two used buckets, and does not depend on which version a call belongs to.
fn first_slow_bucket(pooled: &[(u16, u64)], fraction: f64) -> u16 {
    let (wanted, mut slower) = (slow(pooled, 0).all as f64 * fraction, 0.0);
    let cuts = pooled.iter().skip(1).rev().map(|(bucket, count)| {
        slower += *count as f64;
        (*bucket, (slower - wanted).abs())
    });
    cuts.min_by(|one, other| one.1.total_cmp(&other.1)).map_or(u16::MAX, |(bucket, _)| bucket)
}

fn slow(latencies: &[(u16, u64)], from: u16) -> Results {
    let since = |from| latencies.iter().filter(|it| it.0 >= from).fold(0, |sum, it| it.1.saturating_add(sum));
    Results { all: since(0), bad: since(from) }
}

#[cfg(test)]
mod tests;
