//! Estimates a queue that the node cannot see, from the starts and ends of one method's concurrent handlers.
//!
//! Calls are numbered as they start. The *front* is the number of the calls that are finishing now, and a new
//! call's *position* is its distance from the front. A long poll that others have overtaken therefore does not
//! count. An abandoned call counts until it is overtaken, because most servers still run it. A call that
//! bypasses the queue, such as a cache hit, gives its number back.
//!
//! Nothing is rejected until a [`Trend`] shows a queue.

use std::time::Duration;

use tokio::time::Instant;

use super::trend::{Rise, Sample, Trend};

/// A call is rejected if its expected latency exceeds this share of its remaining time. The rest is the margin
/// for variance, since a call cannot be taken back from the queue.
const LATENCY_SHARE_MAX: f64 = 0.67;
/// The share until a call was late or rejected. It exceeds 1, so that a batch that fits is not shed by an estimate.
const FIRST_LATENCY_SHARE_MAX: f64 = 1.1;
/// Shedding begins only once latencies have reached this share of a call's time.
const LATENCY_SHARE_MIN: f64 = 0.125;
/// The front is the median of this many finished calls. Calls up to this position are never rejected.
const FRONT_CALLS: usize = 5;
/// The densities of the trends that detect a fast and a slow rise.
const DENSITIES: [f64; 2] = [16.0, 4.0];
/// The score that a trend needs while calls finish in time.
const SCORE_MIN: f64 = 2.64;
/// The score that suffices after this many consecutive calls were abandoned, since no more samples may come.
const SCORES_AFTER_LOSSES: [(u32, f64); 2] = [(16, 1.41), (LOSSES_MIN, 2.44)];
/// This many consecutive abandoned calls mean that the queue is longer than the callers' time.
const LOSSES_MIN: u32 = 3;
/// A call that ends out of order adds this much disorder, and one that ends in order removes 1.
const DISORDER_STEP: u32 = 3;
/// From this disorder on, the calls do not share a queue.
const DISORDER_MAX: u32 = 24;
/// Until a queue is known, a bypass is a call that is this many times as fast as the one before.
const BYPASS_SPEEDUP: f64 = 8.0;
/// A call *leaps* if it ends next after an older one that used half its time, and is this many times as fast.
/// Long polls do that, and the calls in a queue do not.
const LEAP_SPEEDUP: f64 = 2.5;
/// From this many leaps on, each within two timeouts of the last, no queue is detected.
const LEAPS_MAX: u32 = 2;
/// An estimate is wrong if calls still time out after this multiple of the time that the queue needs to empty.
const EMPTYING_MARGIN: f64 = 3.0;
/// A latency below this share of a call's time is negligible.
const INSTANT_SHARE: f64 = 1.0 / 128.0;
/// After this many lone bypasses, the server has become fast.
const LONE_BYPASSES_MAX: u32 = 16;
/// Shedding stops if the throughput has fallen by this factor, because it then does not lower the latency.
const SLOWDOWN_MAX: f64 = 2.5;
/// An estimate is kept for this many timeouts after a rejection, since a failed health check may stop all calls.
const TIMEOUTS_KEPT: u32 = 6;
/// The least time for which it is kept.
const SHEDDING_KEPT: Duration = Duration::from_secs(5);
/// A probe is admitted after the time of this many calls, so that a wrong estimate is corrected.
const PROBE_AFTER_CALLS: f64 = 8.0;
/// A delay that any call may have without a queue.
const JITTER_SECONDS: f64 = 0.02;
/// If the queued calls have at most this many keys, calls for other keys are not rejected.
const HOT_KEYS_MAX: u32 = 4;

#[derive(Debug)]
pub(super) struct Backlog {
    started: u64,
    bypassed: u64,
    /// The number of consecutive calls that seemed to bypass the queue while no older call was running.
    lone_bypasses: u32,
    /// Whether the last call has bypassed the queue of the whole service.
    pub(super) bypasses_service: bool,
    running: u64,
    finished: u64,
    /// The numbers of the last calls that finished in order.
    recent: [u64; FRONT_CALLS],
    front: u64,
    last_start: Instant,
    /// The last finish, or a later start while nothing was running.
    last_progress: Instant,
    last_finish: Instant,
    last_seconds: f64,
    /// The number of calls that were abandoned since then.
    losses: u32,
    disorder: u32,
    leaps: u32,
    last_leap: Instant,
    trends: [Trend; 2],
    has_untested_evidence: bool,
    shedding: Option<Shedding>,
}

#[derive(Debug)]
struct Shedding {
    rise: Rise,
    best_seconds_per_call: f64,
    since: Instant,
    until: Instant,
    /// Whether calls have been late or rejected since the queue last emptied without a loss.
    is_confirmed: bool,
    /// Whether calls have been late in that time.
    has_losses: bool,
}

/// A call that has started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Started {
    /// Counts all calls, unlike `number`.
    serial: u64,
    timeout_seconds: f64,
    number: u64,
    position: u64,
    key_bit: u64,
    pub(super) at: Instant,
}

impl Backlog {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            started: 0,
            bypassed: 0,
            lone_bypasses: 0,
            bypasses_service: false,
            last_progress: now,
            running: 0,
            finished: 0,
            recent: [0; FRONT_CALLS],
            front: 0,
            last_start: now,
            last_finish: now,
            last_seconds: 0.0,
            losses: 0,
            disorder: 0,
            leaps: 0,
            last_leap: now,
            trends: Default::default(),
            has_untested_evidence: false,
            shedding: None,
        }
    }

    pub(super) fn is_shedding(&self, now: Instant) -> bool {
        self.shedding.as_ref().is_some_and(|shedding| now < shedding.until)
    }

    pub(super) fn is_unused(&self, now: Instant) -> bool {
        self.running == 0 && !self.is_shedding(now) && now - self.last_start >= SHEDDING_KEPT
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.running == 0
    }

    /// Whether these calls are evidently not in a queue with this latency.
    pub(super) fn is_faster_than(&self, latency: Duration, now: Instant) -> bool {
        let is_moving = self.running == 0
            || (now - self.last_progress).as_secs_f64() <= 2.0 * self.last_seconds + JITTER_SECONDS;
        self.losses == 0 && is_moving && self.last_seconds < latency.as_secs_f64() / 2.0
    }

    /// Returns the expected latency of a new call if that call must be rejected.
    ///
    /// Rejecting a nested call wastes the work of its parent, so that takes late calls as well as an estimate.
    pub(super) fn refusal(
        &mut self,
        key_bit: u64,
        is_nested: bool,
        remaining: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let position = self.next_position();
        let Shedding { rise, until, is_confirmed, has_losses, .. } =
            self.shedding.as_mut().filter(|shedding| now < shedding.until)?;
        let expected = position * rise.seconds_per_call();
        let share_max = if *is_confirmed { LATENCY_SHARE_MAX } else { FIRST_LATENCY_SHARE_MAX };
        let silence = (now - self.last_finish).as_secs_f64();
        let probe_after = (PROBE_AFTER_CALLS * rise.seconds_per_call()).max(silence / 2.0);
        if self.running == 0
            || position <= FRONT_CALLS as f64
            || expected < share_max * remaining.as_secs_f64()
            || (now - self.last_start).as_secs_f64() > probe_after
            || (rise.key_bits & key_bit == 0 && rise.key_bits.count_ones() <= HOT_KEYS_MAX)
        {
            return None;
        }
        *until = (*until).max(now + SHEDDING_KEPT.max(remaining * TIMEOUTS_KEPT));
        if is_nested && !*has_losses {
            return None;
        }
        *is_confirmed = true;
        Duration::try_from_secs_f64(expected).ok()
    }

    pub(super) fn start(&mut self, key_bit: u64, remaining: Duration, now: Instant) -> Started {
        self.started += 1;
        if self.running == 0 {
            self.last_progress = now;
        }
        self.running += 1;
        self.last_start = now;
        if !self.is_shedding(now) {
            self.shedding = self.detect_overload(remaining.as_secs_f64()).map(|rise| Shedding {
                rise,
                best_seconds_per_call: rise.seconds_per_call(),
                since: now,
                until: now + SHEDDING_KEPT.max(remaining),
                is_confirmed: self.losses >= LOSSES_MIN,
                has_losses: self.losses >= LOSSES_MIN,
            });
        }
        Started {
            serial: self.started,
            timeout_seconds: remaining.as_secs_f64(),
            number: self.started - self.bypassed,
            position: self.length().max(1),
            key_bit,
            at: now,
        }
    }

    /// Records a call that was cancelled, failed or ran out of time.
    pub(super) fn abandon(&mut self, call: Started) {
        self.running -= 1;
        self.lone_bypasses = 0;
        self.losses = self.losses.saturating_add(1);
        if let Some(shedding) = &mut self.shedding {
            shedding.has_losses |= self.losses >= LOSSES_MIN;
            shedding.is_confirmed |= shedding.has_losses;
            let silence = (call.at - self.last_finish).as_secs_f64();
            let emptying = call.position as f64 * shedding.rise.seconds_per_call();
            // An estimate that has worked must outlast a stall of the server.
            let has_worked = (self.last_finish - shedding.since).as_secs_f64() > call.timeout_seconds;
            if !has_worked && self.losses >= LOSSES_MIN && silence > EMPTYING_MARGIN * emptying {
                self.shedding = None;
                self.trends = Default::default();
            }
        }
        self.has_untested_evidence |= SCORES_AFTER_LOSSES.iter().any(|(losses, _)| *losses == self.losses);
        if call.number + call.position / 2 < self.front {
            self.add_disorder();
        }
    }

    /// Records a call that finished in time. Returns whether it has bypassed the queue.
    pub(super) fn finish(&mut self, call: Started, now: Instant) -> bool {
        self.running -= 1;
        self.finished += 1;
        let sample = Sample {
            seconds: (now - call.at).as_secs_f64(),
            position: call.position as f64,
            running: self.running,
            finished: self.finished - self.bypassed,
            key_bit: call.key_bit,
        };
        let may_be_oldest = self.running <= self.started - call.serial;
        if !may_be_oldest && sample.seconds < INSTANT_SHARE * call.timeout_seconds {
            self.bypassed += 1;
            return true;
        }
        if self.is_early(&sample) {
            let was_served = self
                .shedding
                .as_ref()
                .is_some_and(|shedding| sample.seconds > shedding.rise.base_seconds / 2.0);
            if was_served {
                self.add_disorder();
            }
            self.lone_bypasses += u32::from(may_be_oldest);
            let is_stale = self.shedding.is_none()
                && self.losses == 0
                && (now - self.last_finish).as_secs_f64() > 2.0 * self.last_seconds;
            if !(is_stale || (was_served && may_be_oldest) || self.lone_bypasses >= LONE_BYPASSES_MAX) {
                self.bypassed += 1;
                return true;
            }
            // The queue is gone.
            self.recent = [call.number; FRONT_CALLS];
            self.front = call.number;
            if self.shedding.is_some() {
                self.add_disorder();
                return false;
            }
        } else if self.shedding.is_none() && sample.seconds > BYPASS_SPEEDUP * self.last_seconds {
            // The earlier calls, if any, were bypasses.
            self.trends = Default::default();
            self.recent = [call.number; FRONT_CALLS];
        }
        self.count_leap(call, sample.seconds, now);
        self.disorder = self.disorder.saturating_sub(1);
        self.lone_bypasses = 0;
        self.last_progress = now;
        self.advance_front(call.number);
        self.last_finish = now;
        self.learn(sample);
        false
    }

    /// How long the calls that are finishing now have waited, if there is a queue.
    pub(super) fn queue_time(&self, now: Instant) -> Option<Duration> {
        if self.running <= 1 || self.disorder >= DISORDER_MAX || now - self.last_finish >= SHEDDING_KEPT {
            return None;
        }
        let rise = match &self.shedding {
            Some(shedding) => shedding.rise,
            None => self.trends.iter().rev().find_map(|trend| trend.rise(SCORE_MIN, &|_| true))?,
        };
        Duration::try_from_secs_f64(self.last_seconds - rise.lowest_seconds).ok()
    }

    fn next_position(&self) -> f64 {
        (self.length() + 1) as f64
    }

    fn length(&self) -> u64 {
        (self.started - self.bypassed).saturating_sub(self.front)
    }

    fn detect_overload(&mut self, remaining: f64) -> Option<Rise> {
        let is_suspect = self.has_untested_evidence && self.disorder < DISORDER_MAX && self.leaps < LEAPS_MAX;
        if !is_suspect || self.last_seconds < LATENCY_SHARE_MIN * remaining {
            return None;
        }
        let [fastest, usual, _] = self.trends[0].newest()?;
        if usual.seconds / usual.position * self.next_position() < LATENCY_SHARE_MAX * remaining {
            return None;
        }
        self.has_untested_evidence = false;
        // A queue explains the losses only if the calls before them were nearly late.
        let losses = if fastest.seconds > remaining / 2.0 { self.losses } else { 0 };
        let lowered =
            SCORES_AFTER_LOSSES.iter().find(|(needed, _)| losses >= *needed).map(|(_, score)| *score);
        // Consumers that poll in turn form a queue too, but their number does not grow. Before any loss, calls must
        // arrive twice as fast as they finish, which also excludes a dependency that gradually slows down.
        let is_growing = |since: &Sample| {
            let finished = self.finished - self.bypassed - since.finished;
            self.running >= since.running + finished + FRONT_CALLS as u64
        };
        match lowered {
            Some(score) => self.trends.iter().find_map(|trend| trend.rise(score, &|_| true)),
            None => self.trends[0].rise(SCORE_MIN, &is_growing),
        }
    }

    /// Whether a call was too fast to have passed through the queue.
    fn is_early(&self, sample: &Sample) -> bool {
        match &self.shedding {
            Some(shedding) => sample.seconds < shedding.rise.seconds_per_call() * sample.position / 3.0,
            None => sample.seconds < self.last_seconds / BYPASS_SPEEDUP,
        }
    }

    fn count_leap(&mut self, call: Started, seconds: f64, now: Instant) {
        if self.leaps > 0 && (now - self.last_leap).as_secs_f64() > 2.0 * call.timeout_seconds {
            self.leaps = 0;
        }
        if self.shedding.is_none()
            && self.last_seconds > call.timeout_seconds / 2.0
            && seconds < self.last_seconds / LEAP_SPEEDUP
            && call.number > self.recent[FRONT_CALLS - 1]
        {
            self.leaps = self.leaps.saturating_add(1);
            self.last_leap = now;
        }
    }

    fn add_disorder(&mut self) {
        self.disorder = (self.disorder + DISORDER_STEP).min(2 * DISORDER_MAX);
        if self.disorder >= DISORDER_MAX {
            self.shedding = None;
        }
    }

    fn advance_front(&mut self, number: u64) {
        self.recent.copy_within(1.., 0);
        self.recent[FRONT_CALLS - 1] = number;
        let mut sorted = self.recent;
        sorted.sort_unstable();
        self.front = sorted[FRONT_CALLS / 2];
    }

    fn learn(&mut self, sample: Sample) {
        self.last_seconds = sample.seconds;
        let was_wrong = std::mem::take(&mut self.losses) >= LOSSES_MIN;
        let Some(Shedding { rise, best_seconds_per_call: best, is_confirmed, has_losses, .. }) =
            &mut self.shedding
        else {
            for (trend, density) in self.trends.iter_mut().zip(DENSITIES) {
                self.has_untested_evidence |= trend.offer(sample, density);
            }
            return;
        };
        *is_confirmed &= was_wrong || self.running > 0 || sample.position <= FRONT_CALLS as f64;
        *has_losses &= *is_confirmed;
        // Average over half the queue, but over at least 16 calls.
        let kept = if was_wrong { 0.25 } else { 1.0 - 2.0 / sample.position.max(32.0) };
        rise.seconds = rise.seconds * kept + sample.seconds;
        rise.positions = rise.positions * kept + sample.position;
        rise.key_bits |= sample.key_bit;
        *best = if was_wrong { rise.seconds_per_call() } else { best.min(rise.seconds_per_call()) };
        if rise.seconds_per_call() > SLOWDOWN_MAX * *best {
            self.shedding = None;
        }
    }
}
