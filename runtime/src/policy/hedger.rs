//! Decides when the calls of a method that the policy lists under `hedge` get a second attempt.

use std::time::Duration;

use parking_lot::Mutex;

use crate::{
    report::{BUCKETS, Latency},
    time::duration::micros,
};

/// A call is hedged once it has taken longer than this percentage of its method's recent calls.
const HEDGE_PERCENTILE: u32 = 96;
/// Number of calls that pay for one hedge, which keeps the extra load below 5 %.
const CALLS_PER_HEDGE: u32 = 21;
/// Maximum hedges that can be saved up.
const SAVED_HEDGES_MAX: u32 = 20;
/// Number of calls before the first hedge, and between two updates of its delay.
const CALLS_PER_UPDATE: u32 = 50;
/// When the latency histogram has this many calls, its counts are halved, so that old calls lose their weight.
const HISTOGRAM_CALLS_MAX: u32 = 2000;

/// The latencies of one method's first attempts, and the budget for its hedges.
#[derive(Debug)]
pub(crate) struct Hedger(Mutex<State>);

#[derive(Debug)]
struct State {
    latencies: [u32; BUCKETS as usize],
    calls_since_update: u32,
    delay: Option<Duration>,
    /// In calls.
    budget: u32,
}

impl Hedger {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(State { latencies: [0; _], calls_since_update: 0, delay: None, budget: 0 }))
    }

    /// Records how long a first attempt took, or how long it ran until it was cancelled.
    pub(crate) fn record(&self, latency: Duration) {
        let mut state = self.0.lock();
        state.latencies[usize::from(Latency::bucket(micros(latency)))] += 1;
        state.budget = (state.budget + 1).min(SAVED_HEDGES_MAX * CALLS_PER_HEDGE);
        state.calls_since_update = (state.calls_since_update + 1) % CALLS_PER_UPDATE;
        if state.calls_since_update == 0 {
            state.update_delay();
        }
    }

    /// The time after which an attempt is hedged. `None` until enough calls have been measured.
    pub(crate) fn delay(&self) -> Option<Duration> {
        self.0.lock().delay
    }

    /// Spends the budget for one hedge, if there is enough.
    pub(crate) fn withdraw(&self) -> bool {
        let mut state = self.0.lock();
        state.budget.checked_sub(CALLS_PER_HEDGE).map(|left| state.budget = left).is_some()
    }
}

impl State {
    fn update_delay(&mut self) {
        let (calls, mut faster) = (self.latencies.iter().sum::<u32>(), 0);
        let reached = (0..).zip(self.latencies).find(|(_, count)| {
            faster += count;
            faster * 100 >= calls * HEDGE_PERCENTILE
        });
        self.delay = reached.map(|(bucket, _)| Duration::from_micros(Latency::upper_us(bucket)));
        if calls >= HISTOGRAM_CALLS_MAX {
            self.latencies.iter_mut().for_each(|count| *count /= 2);
        }
    }
}
