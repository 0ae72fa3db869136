//! How long each method has occupied an actor or a permit since its queue was last empty.

use std::time::Duration;

/// Each measurement reduces the weight of the earlier ones to this share.
const DECAY: f64 = 31.0 / 32.0;
/// A method has no estimate before this many measurements.
const MEASUREMENTS_MIN: u32 = 3;
/// While other calls wait, a call starts only if it has this multiple of its expected time left.
const TIME_MARGIN: f32 = 1.25;
/// A probe that is this many times as fast as expected resets the estimates.
const PROBE_SPEEDUP: f64 = 4.0;

#[derive(Debug, Default)]
pub(in crate::service) struct TurnTimes {
    methods: Vec<MethodTime>,
    /// Time in which no call started, because the next one waited for `&self` handlers.
    carried: Duration,
    probe: Probe,
}

/// The first call that seems to have too little time runs anyway, since its arguments may make it cheap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Probe {
    #[default]
    Unused,
    Running,
    Failed,
}

#[derive(Debug, Default)]
struct MethodTime {
    method: usize,
    measurements: u32,
    /// All measurements but the longest, so that one outlier has no effect.
    usual: Work,
    longest: Work,
}

#[derive(Clone, Copy, Debug, Default)]
struct Work {
    seconds: f64,
    calls: f64,
}

impl TurnTimes {
    /// Records the time of consecutive calls, of which the last was to `method`.
    pub(in crate::service) fn record(&mut self, method: usize, calls: usize, time: Duration) {
        self.carried += time;
        if calls == 0 {
            return;
        }
        let mut work = Work { seconds: std::mem::take(&mut self.carried).as_secs_f64(), calls: calls as f64 };
        if self.probe == Probe::Running {
            self.probe = Probe::Failed;
            if work.seconds / work.calls * PROBE_SPEEDUP < self.of(method).as_secs_f64() {
                *self = Self::default();
            }
        }
        let index = self.methods.iter().position(|known| known.method == method).unwrap_or_else(|| {
            self.methods.push(MethodTime { method, ..MethodTime::default() });
            self.methods.len() - 1
        });
        let MethodTime { measurements, usual, longest, .. } = &mut self.methods[index];
        *measurements = measurements.saturating_add(1);
        *longest = longest.decayed_plus(Work::default());
        if work.seconds > longest.seconds {
            std::mem::swap(&mut work, longest);
        }
        *usual = usual.decayed_plus(work);
    }

    /// Returns the expected time of a call whose turn has come, if its wait has left it less than that.
    pub(in crate::service) fn shortfall(
        &mut self,
        method: usize,
        waited: Duration,
        remaining: Duration,
        has_successor: bool,
    ) -> Option<Duration> {
        let expected = self.of(method);
        let needed = if has_successor { expected.mul_f32(TIME_MARGIN) } else { expected };
        (remaining < needed && waited >= remaining / 4 && !self.try_probe()).then_some(expected)
    }

    /// Returns whether a call may run to test the estimate.
    fn try_probe(&mut self) -> bool {
        if self.probe == Probe::Unused {
            self.probe = Probe::Running;
        }
        self.probe == Probe::Running
    }

    /// The expected time of one call, or zero if it is unknown.
    pub(in crate::service) fn of(&self, method: usize) -> Duration {
        let known = self.methods.iter().find(|known| known.method == method);
        known
            .filter(|known| known.measurements >= MEASUREMENTS_MIN)
            .map_or(Duration::ZERO, |known| Duration::from_secs_f64(known.usual.seconds / known.usual.calls))
    }
}

impl Work {
    fn decayed_plus(self, other: Self) -> Self {
        Self { seconds: self.seconds * DECAY + other.seconds, calls: self.calls * DECAY + other.calls }
    }
}
