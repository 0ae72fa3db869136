//! Decides which calls may join a queue that a [`Trend`](super::trend::Trend) has shown.
//!
//! A call's expected latency is its position times the time per call (Little's law). The first rejection comes
//! only when some admitted calls must be late. The queue is then *held* at a share of the callers' time. If no
//! call is late within one timeout, the estimate was wrong, and the rejections stop.
//!
//! Late calls lower the share. Timely ones raise it while the throughput is down.

use super::trend::{Rise, Sample};

/// The first rejection needs an expected latency of this multiple of the call's time.
const MARGIN: f64 = 1.125;
/// It also needs a response that has taken this share of that time.
pub(super) const MEASURED_SHARE: f64 = 0.25;
/// The share of a call's time at which a queue is held, unless calls are late or the throughput is down.
const USUAL_SHARE: f64 = 0.64;
/// The share that late calls lead to.
const SHARE_MIN: f64 = 0.35;
/// What a whole queue of timely calls adds to the share while the throughput is down.
const SHARE_STEP: f64 = 0.3;
/// The throughput is down if the time per call has grown by this factor.
const SLOWDOWN: f64 = 1.4;
/// Averages cover one queue of calls, but at least this many.
const AVERAGED_MIN: f64 = 16.0;
/// Rejections are useless if this fraction of the admitted calls is late anyway.
const LATE_FRACTION_MAX: f64 = 0.36;
/// This many consecutive late calls mean that a queue is longer than the callers' time.
pub(super) const LOSSES_MIN: u32 = 3;
/// An estimate is kept for this many timeouts after a rejection, since a failed health check may stop all calls.
const TIMEOUTS_KEPT: f64 = 6.0;
/// If the queued calls have at most this many keys, calls for other keys are not rejected.
const HOT_KEYS_MAX: u32 = 4;

#[derive(Debug)]
pub(super) struct Admission {
    pub(super) rise: Rise,
    pub(super) since: f64,
    pub(super) until: f64,
    phase: Phase,
    /// Starts at [`MARGIN`], and doubles with each trial in which no call is late.
    margin: f64,
    share: f64,
    /// The average latency.
    seconds: f64,
    /// The average position of the same calls.
    position: f64,
    /// The average fraction of calls that are late between timely ones.
    late_fraction: f64,
    /// The lowest time per call since the queue last made a call late.
    best_seconds_per_call: f64,
    last_seconds: f64,
    last_rejection: f64,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The queue may use all of the callers' time.
    Open,
    /// The queue is held, but no call has been late yet.
    Trial { until: f64 },
    /// The queue is held, and has made calls late.
    Confirmed,
}

impl Admission {
    pub(super) fn new(rise: Rise, timeout: f64, now: f64) -> Self {
        Self {
            rise,
            since: now,
            until: now + timeout * TIMEOUTS_KEPT,
            phase: Phase::Open,
            margin: MARGIN,
            share: USUAL_SHARE,
            seconds: rise.top_seconds,
            position: rise.top_seconds / rise.seconds_per_call,
            late_fraction: 0.0,
            best_seconds_per_call: rise.seconds_per_call,
            last_seconds: rise.top_seconds,
            last_rejection: now,
        }
    }

    pub(super) fn seconds_per_call(&self) -> f64 {
        self.seconds / self.position
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) const fn is_confirmed(&self) -> bool {
        matches!(self.phase, Phase::Confirmed)
    }

    /// Whether calls are late for another reason than a queue, as long polls are.
    pub(super) fn is_useless(&self) -> bool {
        self.late_fraction > LATE_FRACTION_MAX
    }

    /// Returns the expected latency of a new call if that call must be rejected.
    ///
    /// Rejecting a nested call wastes the work of its parent, so that takes a late call as well as an estimate.
    pub(super) fn refusal(
        &mut self,
        position: f64,
        key_bit: u64,
        is_nested: bool,
        timeout: f64,
        now: f64,
    ) -> Option<f64> {
        if matches!(self.phase, Phase::Trial { until } if now > until) {
            self.phase = Phase::Open;
            self.margin *= 2.0;
            return None;
        }
        let expected = position * self.seconds_per_call();
        let is_too_slow = if self.is_open() {
            expected > self.margin * timeout && self.last_seconds > MEASURED_SHARE * timeout
        } else {
            expected > self.share * timeout && expected > timeout.min(MARGIN * self.rise.base_seconds)
        };
        let hot_keys = self.rise.key_bits;
        if !is_too_slow || (hot_keys & key_bit == 0 && hot_keys.count_ones() <= HOT_KEYS_MAX) {
            return None;
        }
        self.until = self.until.max(now + timeout * TIMEOUTS_KEPT);
        self.last_rejection = now;
        if self.is_open() {
            self.phase = Phase::Trial { until: now + timeout };
        }
        (!is_nested || self.is_confirmed()).then_some(expected)
    }

    pub(super) fn record_timely(&mut self, sample: &Sample, timeout: f64, now: f64) {
        let weight = self.weight();
        self.average(sample.seconds, sample.position);
        self.late_fraction -= self.late_fraction * weight / 3.0;
        self.last_seconds = sample.seconds;
        self.rise.key_bits |= sample.key_bit;
        self.best_seconds_per_call = self.best_seconds_per_call.min(self.seconds_per_call());
        if self.seconds_per_call() > SLOWDOWN * self.best_seconds_per_call {
            self.share = MARGIN.min(self.share + SHARE_STEP * weight);
        } else {
            self.share += (USUAL_SHARE - self.share) * SHARE_STEP * weight;
        }
        // An overload would have refilled a long queue, or caused a rejection.
        let may_be_over = sample.position > AVERAGED_MIN / 2.0 || now - self.last_rejection > 2.0 * timeout;
        if may_be_over && sample.running == 0 {
            self.phase = Phase::Open;
        }
    }

    /// `losses` is the number of consecutive late calls, including this one.
    pub(super) fn record_late(&mut self, position: f64, timeout: f64, losses: u32, was_overtaken: bool) {
        let weight = self.weight();
        if losses < LOSSES_MIN {
            self.late_fraction += (1.0 - self.late_fraction) * weight / 3.0;
        }
        if !was_overtaken && (!self.is_open() || losses >= LOSSES_MIN) {
            self.phase = Phase::Confirmed;
        }
        let was_unexpected = position * self.seconds_per_call() < timeout;
        if was_unexpected {
            self.average(timeout, position);
            self.share += (SHARE_MIN - self.share) * 2.0 * weight;
            if !was_overtaken {
                self.best_seconds_per_call = self.seconds_per_call();
            }
        }
    }

    /// The weight of one call in an average.
    fn weight(&self) -> f64 {
        self.position.max(AVERAGED_MIN).recip()
    }

    fn average(&mut self, seconds: f64, position: f64) {
        self.seconds += (seconds - self.seconds) * self.weight();
        self.position += (position - self.position) * self.weight();
    }
}
