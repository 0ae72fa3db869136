//! Tests whether recent calls have passed through a growing queue, by linear regression.
//!
//! In a queue, calls finish in about the order of their starts, and each call ahead adds the time between two
//! responses to the latency. Neither holds for long polls, or for handlers that are slow but run in parallel.

use std::collections::VecDeque;

/// The number of samples that are kept.
const SAMPLES_MAX: usize = 96;
/// The [`Fit::evidence`] that latency rises with the position. Unrelated values reach it once in 30,000 tests.
const POSITION_EVIDENCE: f64 = 8.0;
/// The evidence that it also rises with the time of the start.
const START_EVIDENCE: f64 = 2.0;
/// The factor by which the latency must have grown.
const GROWTH_MIN: f64 = 1.5;
/// A steep rise adds at least this many seconds of latency per second.
const STEEP_SLOPE: f64 = 1.25;
/// A pause of the responses for this share of the latency is a jump, as when a dependency slows down.
const JUMP_SHARE: f64 = 0.4;

/// A call that finished in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The time of its start, in seconds.
    pub(super) start: f64,
    pub(super) seconds: f64,
    /// Its place in the order of starts.
    pub(super) number: f64,
    /// Its place in the order of responses.
    pub(super) served: f64,
    /// The number of responses that it stands for.
    pub(super) calls: f64,
    /// Its place in the queue when it started, from 1.
    pub(super) position: f64,
    /// The number of running calls at its end.
    pub(super) running: u64,
    /// One bit, chosen by its key.
    pub(super) key_bit: u64,
}

/// Samples, with the newest first.
#[derive(Debug, Default)]
pub(super) struct Trend(VecDeque<Sample>);

/// The newest samples, taken as a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rise {
    /// The number of running calls halfway through the rise.
    pub(super) earlier_running: u64,
    /// The latency that it has reached.
    pub(super) top_seconds: f64,
    pub(super) seconds_per_call: f64,
    /// The latency when the rise began.
    pub(super) base_seconds: f64,
    /// Whether the latency rose by more than a second per second, and not in one jump.
    pub(super) is_steep: bool,
    pub(super) key_bits: u64,
}

/// A least-squares line, updated by Welford's method.
#[derive(Default)]
struct Fit {
    count: f64,
    mean_input: f64,
    mean_output: f64,
    input_squares: f64,
    output_squares: f64,
    products: f64,
}

impl Trend {
    /// Keeps about `density` samples per passage of a call through the queue. Returns whether it kept this one.
    pub(super) fn offer(&mut self, sample: Sample, density: f64) -> bool {
        let calls = self.0.front().map_or(1.0, |last| sample.served - last.served);
        let is_due = self.0.front().is_none_or(|last| (calls + 1.0) * density > last.position);
        if is_due {
            self.0.truncate(SAMPLES_MAX - 1);
            self.0.push_front(Sample { calls, ..sample });
        }
        is_due
    }

    /// The number of running calls at the earliest response within this time before the newest one.
    pub(super) fn running_before(&self, seconds: f64) -> Option<u64> {
        let since = self.0.front()?.end() - seconds;
        Some(self.0.iter().rfind(|sample| sample.end() >= since)?.running)
    }

    /// The longest run of newest samples that shows a queue, and that `accepts` agrees with.
    pub(super) fn rise(&self, accepts: &dyn Fn(&Rise) -> bool) -> Option<Rise> {
        let last = self.0.front()?;
        let mut by_position = Fit::default();
        let mut by_start = Fit::default();
        let mut order = Fit::default();
        let mut lowest = last.position;
        let mut highest = last.position;
        let mut next_end = last.end();
        let mut longest_pause = 0.0_f64;
        let mut key_bits = 0;
        let mut found = None;
        for (index, first) in self.0.iter().enumerate() {
            by_position.add(first.position, first.seconds);
            by_start.add(first.start, first.seconds);
            order.add(first.served, first.number);
            lowest = lowest.min(first.position);
            highest = highest.max(first.position);
            longest_pause = longest_pause.max(next_end - first.end());
            next_end = first.end();
            key_bits |= first.key_bit;
            let span = last.end() - first.end();
            let interval = span / (last.served - first.served);
            let has_jumped = longest_pause > (span / 2.0).min(JUMP_SHARE * last.seconds);
            let rise = Rise {
                earlier_running: self.0[index / 2].running,
                base_seconds: by_position.at(lowest).max(interval),
                top_seconds: by_position.at(highest),
                seconds_per_call: interval,
                is_steep: by_start.products >= STEEP_SLOPE * by_start.input_squares && !has_jumped,
                key_bits,
            };
            // Both ratios are 1 in an ideal queue. Uneven work on many threads blurs them.
            let is_like_queue = (0.25..3.0).contains(&(by_position.slope() / interval))
                && (0.5..2.0).contains(&order.slope());
            if is_like_queue
                && rise.top_seconds >= GROWTH_MIN * rise.base_seconds
                && accepts(&rise)
                && by_position.evidence() >= POSITION_EVIDENCE
                && by_start.evidence() >= START_EVIDENCE
            {
                found = Some(rise);
            }
        }
        found
    }

    /// Explains a collapse by a queue that gave too few responses for a [`rise`](Self::rise). `back` is the number
    /// of the newest call.
    ///
    /// Long polls also stop being answered when nothing happens. But they do not then arrive faster than they
    /// were answered before.
    pub(super) fn surge(&self, back: f64, now: f64, timeout: f64) -> Option<Rise> {
        let last = self.0.front()?;
        let newest_start = self.0.iter().fold(0.0, |newest, sample| sample.start.max(newest));
        let mut first = last;
        let mut served = 0.0;
        let mut ages = 0.0;
        let mut overtaken = 0.0;
        let mut fastest = last.seconds;
        let mut slowest = last.seconds;
        let mut key_bits = 0;
        for sample in &self.0 {
            let age = newest_start - sample.start;
            if age < timeout {
                served += sample.calls;
                ages += sample.calls * age;
                overtaken += (sample.number - first.number).max(0.0);
                fastest = fastest.min(sample.seconds);
                slowest = slowest.max(sample.seconds);
                key_bits |= sample.key_bit;
                first = sample;
            }
        }
        let arrivals = (back - last.number) * timeout / (now - last.start);
        // The square root of a random count has a standard deviation of a half.
        let deviations = 2.0 * (arrivals.sqrt() - f64::sqrt(served));
        let is_outnumbered = arrivals >= 2.0 * served && deviations > 3.0;
        let came_together = ages <= 0.3 * timeout * served;
        let left_in_turn = overtaken <= served / 2.0
            && last.seconds > GROWTH_MIN * first.seconds
            && deviations > 1.5
            && last.running > 8;
        let were_mostly_timely = served >= 3.0 && last.number <= 1.5 * last.served + 1.0;
        let was_filling = slowest >= timeout / 4.0 && last.running > first.running;
        (were_mostly_timely && was_filling && ((is_outnumbered && came_together) || left_in_turn)).then_some(
            Rise {
                earlier_running: first.running,
                base_seconds: fastest,
                top_seconds: slowest,
                seconds_per_call: timeout / served,
                is_steep: false,
                key_bits,
            },
        )
    }
}

impl Sample {
    fn end(&self) -> f64 {
        self.start + self.seconds
    }
}

impl Fit {
    fn add(&mut self, input: f64, output: f64) {
        let input_offset = input - self.mean_input;
        let output_offset = output - self.mean_output;
        self.count += 1.0;
        self.mean_input += input_offset / self.count;
        self.mean_output += output_offset / self.count;
        self.input_squares += input_offset * (input - self.mean_input);
        self.output_squares += output_offset * (output - self.mean_output);
        self.products += input_offset * (output - self.mean_output);
    }

    fn slope(&self) -> f64 {
        self.products / self.input_squares
    }

    fn at(&self, input: f64) -> f64 {
        self.mean_output + self.slope() * (input - self.mean_input)
    }

    /// The logarithm of how much likelier the values are with a rising line than without any relation.
    fn evidence(&self) -> f64 {
        if self.count < 5.0 || self.products < 0.0 {
            return 0.0;
        }
        let unexplained = 1.0 - self.slope() * self.products / self.output_squares;
        // Equal inputs, such as the starts of a batch, give NaN. `max` turns that into a perfect fit.
        -unexplained.max(f64::EPSILON).ln() * (self.count - 2.0) / 2.0
    }
}
