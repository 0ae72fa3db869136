//! The schedule of `qmesh load`: when calls are due, how many were late, and their latency. Sans-I/O.
//!
//! Latency counts from the time at which a call was due. A stall therefore shows in every call that it
//! delays, which avoids coordinated omission.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::time::Instant;

/// A call that starts more than this long after it was due is late, and the rate is missed.
const START_DELAY_MAX: Duration = Duration::from_millis(100);

/// Calls at fixed intervals.
pub(super) struct Schedule {
    interval: Duration,
    next_due: Instant,
    started: u64,
    late: u64,
    latencies_us: Histogram<u64>,
}

/// Whether a call started on schedule.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Start {
    OnTime,
    Late,
}

/// The rate and the latency of a whole run.
#[derive(Debug, Serialize)]
pub(super) struct Timing {
    rate: Rate,
    /// `None` if no call was due.
    latency_ms: Option<Latency>,
}

#[derive(Debug, Serialize)]
struct Rate {
    /// Calls per second.
    requested: f64,
    /// Calls started per second.
    achieved: f64,
    /// The number of calls that were due.
    due: u64,
    /// The number of calls that started late, or were overdue at the end.
    late: u64,
    missed: bool,
}

#[derive(Debug, Serialize)]
struct Latency {
    p50: f64,
    p99: f64,
    max: f64,
}

/// Converts the time between two calls into calls per second.
pub(super) fn per_second(interval: Duration) -> f64 {
    // The interval was itself rounded to nanoseconds.
    to_three_decimals(interval.as_secs_f64().recip())
}

fn to_three_decimals(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

// === impl Schedule ===

impl Schedule {
    /// Creates a schedule whose first call is due `now`.
    pub(super) fn new(now: Instant, interval: Duration) -> Self {
        let latencies_us = Histogram::new_with_max(u64::MAX, 3).expect("the precision is valid");
        Self { interval, next_due: now, started: 0, late: 0, latencies_us }
    }

    pub(super) const fn next_due(&self) -> Instant {
        self.next_due
    }

    /// Counts the next call as started.
    pub(super) fn start(&mut self, now: Instant) -> Start {
        let is_late = now - self.next_due > START_DELAY_MAX;
        self.next_due += self.interval;
        self.started += 1;
        self.late += u64::from(is_late);
        if is_late { Start::Late } else { Start::OnTime }
    }

    /// Records the time from when a call was due until it ended.
    pub(super) fn record(&mut self, latency: Duration) {
        self.record_many(latency, 1);
    }

    /// Summarizes a run that started no calls after `stopped`.
    pub(super) fn finish(mut self, stopped: Instant) -> Timing {
        let unsent = self.record_unsent(stopped);
        let (requested, due, late) = (per_second(self.interval), self.started + unsent, self.late + unsent);
        let achieved = to_three_decimals(requested * self.started as f64 / due.max(1) as f64);
        let ms = |quantile| self.latencies_us.value_at_quantile(quantile) as f64 / 1000.0;
        let latency = Latency { p50: ms(0.5), p99: ms(0.99), max: ms(1.0) };
        Timing {
            rate: Rate { requested, achieved, due, late, missed: late > 0 },
            latency_ms: (!self.latencies_us.is_empty()).then_some(latency),
        }
    }

    /// Records how long each call that is overdue at `now` has waited. Returns the number of these calls.
    fn record_unsent(&mut self, now: Instant) -> u64 {
        let (mut waited, mut unsent) = (now - self.next_due, 0);
        while waited > START_DELAY_MAX {
            // The backlog may be huge, so record calls together if their waits differ by less than 0.1%.
            let alike = (waited - START_DELAY_MAX).as_nanos() / self.interval.as_nanos() / 1000;
            let calls = u32::try_from(alike).unwrap_or(u32::MAX).max(1);
            self.record_many(waited, calls.into());
            unsent += u64::from(calls);
            waited = waited.saturating_sub(self.interval * calls);
        }
        unsent
    }

    fn record_many(&mut self, latency: Duration, calls: u64) {
        self.latencies_us.saturating_record_n(latency.as_micros().try_into().unwrap_or(u64::MAX), calls);
    }
}

// === impl Timing ===

impl Timing {
    /// Returns the human-readable form.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let Rate { requested, achieved, due, late, missed } = self.rate;
        let rate = if missed {
            format!(
                "the rate of {requested} per second was missed: {late} of {due} calls started over {} ms \
                 late or not at all; the average was {achieved} per second",
                START_DELAY_MAX.as_millis()
            )
        } else {
            format!("the rate of {requested} per second was kept")
        };
        let latency = self.latency_ms.as_ref().map(|Latency { p50, p99, max }| {
            format!("latency from when a call was due: p50 {p50:.2} ms, p99 {p99:.2} ms, max {max:.2} ms")
        });
        std::iter::once(rate).chain(latency)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// A schedule of 1000 calls per second, whose first 1000 calls started on time and took 1 ms.
    fn after_one_good_second() -> Schedule {
        let mut schedule = Schedule::new(Instant::now(), MILLISECOND);
        for _ in 0..1000 {
            assert_eq!(schedule.start(schedule.next_due()), Start::OnTime);
            schedule.record(MILLISECOND);
        }
        schedule
    }

    #[test]
    fn a_short_backlog_at_the_end_is_no_miss() {
        let schedule = after_one_good_second();
        let stopped = schedule.next_due() + START_DELAY_MAX;
        assert_eq!(
            schedule.finish(stopped).lines().collect::<Vec<_>>(),
            [
                "the rate of 1000 per second was kept",
                "latency from when a call was due: p50 1.00 ms, p99 1.00 ms, max 1.00 ms"
            ]
        );
    }

    #[test]
    fn a_late_call_is_a_miss_even_if_the_generator_catches_up() {
        let mut schedule = after_one_good_second();
        let now = schedule.next_due() + START_DELAY_MAX + MILLISECOND;
        assert_eq!([schedule.start(now), schedule.start(now)], [Start::Late, Start::OnTime]);
        let Rate { achieved, late, missed, .. } = schedule.finish(now).rate;
        assert_eq!((achieved, late, missed), (1000.0, 1, true));
    }

    #[test]
    fn calls_that_were_never_sent_count_towards_the_rate_and_the_latency() {
        let schedule = after_one_good_second();
        let stopped = schedule.next_due() + Duration::from_secs(9) + START_DELAY_MAX;
        let timing = schedule.finish(stopped);
        assert_eq!(
            timing.lines().next().unwrap(),
            "the rate of 1000 per second was missed: 9000 of 10000 calls started over 100 ms late or not \
             at all; the average was 100 per second"
        );
        let Latency { p50, max, .. } = timing.latency_ms.unwrap();
        assert!((4090.0..4110.0).contains(&p50) && (9100.0..9110.0).contains(&max), "{p50} {max}");
    }
}
