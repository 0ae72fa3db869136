//! Tells a growing demand from a fixed number of callers, such as consumers that poll for work in turn.

/// The most new peaks that are remembered. Each response cancels one, and half of them are a rise.
const STEPS_MAX: u32 = 4;
/// A rise ends after one part in this many of a timeout without a new peak.
const PAUSE_DIVISOR: f64 = 9.0;
/// The busiest timeout's rate fades by this factor with each further one.
const FADING: f64 = 0.95;

#[derive(Debug)]
pub(super) struct Demand {
    /// The most calls that have run at once since a call was late.
    peak: u64,
    /// The peak is forgotten after a timeout with less than half as many calls.
    peak_until: f64,
    steps: u32,
    rises_until: f64,
    /// The responses per second in the busiest recent timeout.
    busiest: f64,
    /// The responses within the current timeout.
    responses: f64,
    counted_since: f64,
}

impl Demand {
    pub(super) const fn new(now: f64) -> Self {
        Self {
            peak: 0,
            peak_until: now,
            steps: 0,
            rises_until: now,
            busiest: 0.0,
            responses: 0.0,
            counted_since: now,
        }
    }

    /// Whether this many calls per second are far fewer than before, as when callers wait for their responses.
    pub(super) fn has_fallen_to(&self, calls: f64) -> bool {
        1.5 * calls < self.busiest
    }

    /// Whether new peaks come faster than responses.
    pub(super) fn is_rising(&self, now: f64) -> bool {
        self.steps >= STEPS_MAX / 2 && now < self.rises_until
    }

    pub(super) fn record_start(&mut self, running: u64, timeout: f64, now: f64) {
        if now > self.peak_until {
            self.peak = running;
        }
        if 2 * running >= self.peak {
            self.peak_until = now + timeout;
        }
        if running > self.peak {
            let earlier_steps = if now < self.rises_until { self.steps } else { 0 };
            self.peak = running;
            self.steps = STEPS_MAX.min(earlier_steps + 1);
            self.rises_until = now + timeout / PAUSE_DIVISOR;
        }
    }

    pub(super) fn record_response(&mut self, timeout: f64, now: f64) {
        let counted = now - self.counted_since;
        if counted > timeout {
            self.busiest = (self.responses / counted).max(FADING * self.busiest);
            self.responses = 0.0;
            self.counted_since = now;
        }
        self.responses += 1.0;
        self.steps = self.steps.saturating_sub(1);
    }

    pub(super) const fn record_late(&mut self, running: u64) {
        self.peak = running + 1;
    }
}
