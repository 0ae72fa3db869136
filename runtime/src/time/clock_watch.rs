//! Detects steps of the wall clock by comparing it with the monotonic clock.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::time::{WallClock, duration::millis};

/// The clocks may drift apart by less than this without a step.
pub(crate) const STEP_MIN: Duration = Duration::from_millis(500);
/// How often a waiting watch reads the clocks. No portable notification of a step exists.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads a node's wall clock, and detects its steps. See [`NodeRef::watch_clock`](crate::NodeRef::watch_clock).
///
/// A step is a change that tokio's timers do not see: the clock was set, or the host was suspended. In a test
/// that pauses tokio's clock without a simulated mesh, the readings follow the virtual time.
#[derive(Debug)]
pub struct ClockWatch {
    clock: WallClock,
    started: Instant,
    /// The wall-clock time at `started`.
    started_ms: u64,
    last: ClockReading,
    /// Whether tokio's paused clock replaces the system clock.
    is_virtual: bool,
}

/// A reading of a [`ClockWatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockReading {
    /// The wall-clock time in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The sum of all steps since the watch was created, in milliseconds. Backward steps are negative.
    pub stepped_ms: i64,
}

// === impl ClockWatch ===

impl ClockWatch {
    pub(crate) fn new(clock: &WallClock) -> Self {
        let unix_ms = clock.now_ms();
        let last = ClockReading { unix_ms, stepped_ms: 0 };
        let is_virtual = clock.ignores_virtual_time();
        Self { clock: clock.clone(), started: Instant::now(), started_ms: unix_ms, last, is_virtual }
    }

    /// Reads the wall clock. The monotonic clock is read at most once per millisecond.
    pub fn read(&mut self) -> ClockReading {
        // A test may pause the clock at any time.
        if cfg!(feature = "testing") && !self.is_virtual {
            self.is_virtual = self.clock.ignores_virtual_time();
        }
        let unix_ms = if self.is_virtual { self.monotonic_ms() } else { self.clock.now_ms() };
        if unix_ms != self.last.unix_ms {
            self.last.unix_ms = unix_ms;
            let ahead_ms = unix_ms.cast_signed() - self.monotonic_ms().cast_signed();
            if ahead_ms.abs_diff(self.last.stepped_ms) >= millis(STEP_MIN) {
                self.last.stepped_ms = ahead_ms;
            }
        }
        self.last
    }

    /// Waits for a step since the last reading. Notices it within a second.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn stepped(&mut self) {
        let before_ms = self.last.stepped_ms;
        while self.read().stepped_ms == before_ms {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The time that the wall clock would show without steps.
    fn monotonic_ms(&self) -> u64 {
        self.started_ms + millis(self.started.elapsed())
    }
}
