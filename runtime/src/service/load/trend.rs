//! Tests whether the latency of recent calls rises with the number of calls ahead of them.
//!
//! It does behind a queue. It does not for long polls, or for handlers that are slow but all run in parallel.
//! The test is Kendall's rank correlation, which assumes nothing about the distribution of latencies.

use std::collections::VecDeque;

/// The number of samples that are kept.
const SAMPLES_MAX: usize = 32;
/// The number of newest samples that describe the present.
const NEWEST: usize = 3;
/// Latencies that differ by less than this share are equal.
const TOLERANCE: f64 = 1.0 / 32.0;
/// The factor by which both the latency and the calls ahead must have grown.
const GROWTH_MIN: f64 = 1.4;

/// A call that finished in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) seconds: f64,
    /// Its position among the unfinished calls when it started, from 1.
    pub(super) position: f64,
    /// The number of running calls at its end.
    pub(super) running: u64,
    /// The number of finished calls at its end.
    pub(super) finished: u64,
    /// One bit, chosen by its key.
    pub(super) key_bit: u64,
}

/// Samples, with the newest first.
#[derive(Debug, Default)]
pub(super) struct Trend(VecDeque<Sample>);

/// The evidence of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rise {
    /// The sum of recent latencies.
    pub(super) seconds: f64,
    /// The sum of the positions of the same calls.
    pub(super) positions: f64,
    /// The latency when the rise began.
    pub(super) base_seconds: f64,
    pub(super) lowest_seconds: f64,
    pub(super) key_bits: u64,
}

impl Trend {
    /// Keeps about `density` samples per passage of a call through the queue. Returns whether it kept this one.
    pub(super) fn offer(&mut self, sample: Sample, density: f64) -> bool {
        let spacing = (sample.position / density).floor();
        let is_due = self.0.front().is_none_or(|last| (sample.finished - last.finished) as f64 >= spacing);
        if is_due {
            self.0.truncate(SAMPLES_MAX - 1);
            self.0.push_front(sample);
        }
        is_due
    }

    /// The newest samples, from the fastest to the slowest.
    pub(super) fn newest(&self) -> Option<[Sample; NEWEST]> {
        let mut newest = [*self.0.front()?, *self.0.get(1)?, *self.0.get(2)?];
        for index in [0, 1, 0] {
            if newest[index].seconds > newest[index + 1].seconds {
                newest.swap(index, index + 1);
            }
        }
        Some(newest)
    }

    /// Looks for a rise of at least `score_min` standard deviations, since a sample that `may_begin` accepts.
    pub(super) fn rise(&self, score_min: f64, may_begin: &dyn Fn(&Sample) -> bool) -> Option<Rise> {
        let [_, present, _] = self.newest()?;
        let mut concordance = 0.0;
        for (index, first) in self.0.iter().enumerate() {
            concordance += self.0.range(..index).map(|later| first.concordance(later)).sum::<f64>();
            let count = (index + 1) as f64;
            let deviation = (count * (count - 1.0) * (2.0 * count + 5.0) / 18.0).sqrt();
            if index >= NEWEST
                && concordance >= score_min * deviation
                && present.seconds >= GROWTH_MIN * first.seconds
                && present.position >= GROWTH_MIN * first.position
                && may_begin(first)
                && self.is_gradual(index + 1)
                && self.is_unusual(&present, first)
            {
                let recent = self.0.range(..NEWEST.max((index + 1) / 3));
                return Some(Rise {
                    seconds: recent.clone().map(|sample| sample.seconds).sum(),
                    positions: recent.map(|sample| sample.position).sum(),
                    base_seconds: first.seconds.max(present.seconds / present.position),
                    lowest_seconds: self.lowest(),
                    key_bits: self.0.range(..=index).fold(0, |bits, sample| bits | sample.key_bit),
                });
            }
        }
        None
    }

    /// Whether a fifth of the latencies are far from both extremes. A dependency that slows down causes a jump.
    fn is_gradual(&self, count: usize) -> bool {
        let lowest = self.latencies(count).fold(f64::MAX, f64::min);
        let highest = self.latencies(count).fold(0.0, f64::max);
        let margin = (highest - lowest) / 5.0;
        let middle = lowest + margin..highest - margin;
        self.latencies(count).filter(|seconds| middle.contains(seconds)).count() * 5 >= count
    }

    /// Whether three quarters of the calls with few calls ahead were clearly faster than `present`.
    fn is_unusual(&self, present: &Sample, first: &Sample) -> bool {
        let unloaded =
            self.0.iter().filter(|sample| sample.position <= first.position.max(present.position / 2.0));
        let as_slow = unloaded.clone().filter(|sample| GROWTH_MIN * sample.seconds > present.seconds);
        as_slow.count() * 4 <= unloaded.count()
    }

    /// The lowest known latency, which stands for a call that did not wait.
    fn lowest(&self) -> f64 {
        self.latencies(SAMPLES_MAX).fold(f64::MAX, f64::min)
    }

    fn latencies(&self, count: usize) -> impl Iterator<Item = f64> {
        self.0.iter().take(count).map(|sample| sample.seconds)
    }
}

impl Sample {
    /// 1 if the call with more calls ahead was the slower one, -1 if it was the faster one, and 0 for a tie.
    fn concordance(&self, other: &Self) -> f64 {
        let slower_by = self.seconds - other.seconds;
        let further_by = self.position - other.position;
        let is_tie = slower_by.abs() <= TOLERANCE * self.seconds || further_by.abs() < 1.0;
        if is_tie { 0.0 } else { (slower_by * further_by).signum() }
    }
}

impl Rise {
    /// The latency that each call ahead adds. By Little's law, this is the inverse of the throughput.
    pub(super) fn seconds_per_call(&self) -> f64 {
        self.seconds / self.positions
    }
}
