//! A point in time for spans: the wall-clock time, and the monotonic time for durations.

use std::time::{Duration, SystemTime};

use opentelemetry::time;
use tokio::time::Instant;

/// A point in time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) wall: SystemTime,
    /// The monotonic time.
    at: Instant,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self { wall: time::now(), at: Instant::now() }
    }

    /// Converts a past monotonic instant, deriving its wall-clock time.
    pub(crate) fn of(past: Instant) -> Self {
        let now = Self::now();
        let wall = now.wall.checked_sub(now.at.saturating_duration_since(past)).unwrap_or(now.wall);
        Self { wall, at: past }
    }

    /// Returns the earlier of the two moments.
    pub(crate) fn earlier(self, other: Self) -> Self {
        if other.at < self.at { other } else { self }
    }

    pub(crate) fn since(self, before: Self) -> Duration {
        self.at.saturating_duration_since(before.at)
    }
}
