//! Latency tracking and stall detection for one method at one instance. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Number of per-method slots. A method's slot is a hash of its name, because method indices differ between
/// clients.
pub(super) const METHOD_SLOTS: usize = 32;
/// An instance has stalled if it has pending calls and has not replied for this multiple of the usual
/// latency.
const STALL_LATENCIES: u32 = 10;
/// Minimum time without a reply before an instance counts as stalled.
pub(crate) const STALL_MIN: Duration = Duration::from_millis(250);
/// Minimum pending calls for a stalled instance to be avoided. Fewer may just be long calls.
const STALLED_CALLS_MIN: u32 = 3;
/// Minimum replies before an instance can count as slow. The first calls hit cold caches.
const SAMPLES_MIN: u8 = 3;
/// After losing this many comparisons with other instances, an instance is sent one call to refresh its
/// statistics.
const LOSSES_MAX: u8 = 64;
/// After this many consecutive service errors, an instance loses every comparison. Otherwise fast errors
/// would attract calls.
const ERRORS_MAX: u8 = 8;
/// The moving share of errors is in these parts, and each reply counts for one of them.
const ERROR_SHARE_PARTS: u8 = 16;
/// A method with a latency below this is *quick*.
const QUICK_US: u32 = 1000;
/// Only one in this many quick calls reads the clock when it completes.
const QUICK_CALLS_PER_SAMPLE: u8 = 8;

/// The index of a method's statistics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MethodSlot(u8);

#[derive(Clone, Copy, Debug)]
pub(super) struct Latency {
    /// Moving average over successful replies. 0 if there were none.
    pub(super) average_us: u32,
    pub(super) in_flight: u32,
    /// The time of the last sampled reply, or of a call that started while none was in flight.
    pub(super) progress: Instant,
    /// The number of latency samples so far. It saturates.
    samples: u8,
    /// A wrapping count of attempts, which selects the quick calls to sample.
    calls: u8,
    /// The comparisons with other instances that this instance has lost since its last attempt.
    lost_comparisons: u8,
    errors_in_a_row: u8,
    /// The moving share of errors among the replies, in 256ths. It stays below 1.
    error_share: u8,
    /// Whether the instance was avoided for so long that the average is out of date.
    is_stale: bool,
}

impl MethodSlot {
    pub(crate) fn of(method: &str) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(method.as_bytes()).to_le_bytes()[0])
    }

    #[inline]
    pub(super) const fn index(self) -> usize {
        self.0 as usize % METHOD_SLOTS
    }
}

/// Returns the stall threshold for calls with this usual latency.
pub(super) fn stall_time(usual_us: u32) -> Duration {
    (Duration::from_micros(usual_us.into()) * STALL_LATENCIES).max(STALL_MIN)
}

pub(super) fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

impl Latency {
    pub(super) const fn new(progress: Instant) -> Self {
        let (samples, calls, lost_comparisons, errors_in_a_row) = (0, 0, 0, 0);
        Self {
            average_us: 0,
            in_flight: 0,
            progress,
            samples,
            calls,
            lost_comparisons,
            errors_in_a_row,
            error_share: 0,
            is_stale: false,
        }
    }

    /// Counts an attempt. Returns whether its latency should be [sampled](Self::sample).
    #[inline]
    pub(super) const fn begin(&mut self, now: Instant) -> bool {
        if self.in_flight == 0 {
            self.progress = now;
        }
        self.is_stale |= self.lost_comparisons >= LOSSES_MAX;
        (self.in_flight, self.calls, self.lost_comparisons) =
            (self.in_flight + 1, self.calls.wrapping_add(1), 0);
        !self.is_quick() || self.calls.is_multiple_of(QUICK_CALLS_PER_SAMPLE)
    }

    #[inline]
    pub(super) const fn record_success(&mut self) {
        self.errors_in_a_row = 0;
        self.error_share -= self.error_share.div_ceil(ERROR_SHARE_PARTS);
    }

    pub(super) const fn record_error(&mut self, now: Instant) {
        (self.errors_in_a_row, self.progress) = (self.errors_in_a_row.saturating_add(1), now);
        self.error_share += (u8::MAX - self.error_share) / ERROR_SHARE_PARTS;
    }

    /// The load that these calls in flight stand for, in 256ths. Errors end early, so an instance that refuses some of
    /// its calls would otherwise look idle, and attract more.
    #[inline]
    pub(super) fn load_of(&self, in_flight: u32) -> u64 {
        (u64::from(in_flight) << 16) / (256 - u64::from(self.error_share))
    }

    pub(super) fn sample(&mut self, time: Duration) {
        let (sample, average) = (micros(time).max(1), self.average_us);
        let is_unreliable = std::mem::take(&mut self.is_stale) || self.samples < SAMPLES_MIN;
        self.samples = self.samples.saturating_add(1);
        self.average_us = if average == 0 || (is_unreliable && sample < average) {
            sample
        } else {
            // Cap the sample, so that one pause of either process does not make the instance look slow.
            average - average / 8 + sample.min(average.saturating_mul(4).saturating_add(QUICK_US)) / 8
        };
    }

    /// Records that another instance won a comparison.
    pub(super) const fn record_lost_comparison(&mut self) {
        self.lost_comparisons = self.lost_comparisons.saturating_add(1);
    }

    pub(super) const fn is_sample_due(&self) -> bool {
        self.lost_comparisons >= LOSSES_MAX && self.in_flight == 0
    }

    #[inline]
    pub(super) const fn is_quick(&self) -> bool {
        self.average_us != 0 && self.average_us < QUICK_US
    }

    pub(super) const fn has_only_errors(&self) -> bool {
        self.errors_in_a_row >= ERRORS_MAX
    }

    /// Whether the latency exceeds twice `other_us` plus the margin.
    #[inline]
    pub(super) const fn is_slower_than(&self, other_us: u32, margin_us: u32) -> bool {
        self.samples >= SAMPLES_MIN && self.average_us > other_us.saturating_mul(2).saturating_add(margin_us)
    }

    #[inline]
    pub(super) fn has_stalled(&self, now: Instant) -> bool {
        self.in_flight >= STALLED_CALLS_MIN
            && self.average_us != 0
            && now.saturating_duration_since(self.progress) > stall_time(self.average_us)
    }
}
