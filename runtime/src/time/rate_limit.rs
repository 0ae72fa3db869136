//! A rate limit: a burst at once, then one event per interval.

use std::{
    sync::atomic::{
        AtomicU64,
        Ordering::{AcqRel, Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

/// A lock-free rate limiter. It allows a burst of `burst` events, then one per `every`, and counts the events
/// that it suppresses.
#[derive(Debug)]
pub struct RateLimit {
    created_at: Instant,
    /// The interval between events at the regular rate, in nanoseconds.
    every: u64,
    /// How far ahead of the regular rate a burst may run, in nanoseconds.
    burst_nanos: u64,
    /// The time at which all events so far would have passed at the regular rate, in nanoseconds since
    /// `created_at`. An event may pass up to `burst_nanos` before this time.
    due: AtomicU64,
    suppressed: AtomicU64,
}

impl RateLimit {
    /// Creates a limiter that allows a whole burst at once.
    #[must_use]
    pub fn new(burst: u32, every: Duration) -> Self {
        let every = nanos(every);
        Self {
            created_at: Instant::now(),
            every,
            burst_nanos: every.saturating_mul(u64::from(burst.max(1)) - 1),
            due: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
        }
    }

    /// If an event may pass now, returns the number of events suppressed before it.
    pub fn pass(&self, now: Instant) -> Option<u64> {
        let now = nanos(now.saturating_duration_since(self.created_at));
        let taken = self.due.try_update(AcqRel, Relaxed, |due| {
            (due <= now.saturating_add(self.burst_nanos)).then(|| due.max(now) + self.every)
        });
        if taken.is_err() {
            self.suppressed.fetch_add(1, Relaxed);
            return None;
        }
        Some(self.suppressed.swap(0, AcqRel))
    }

    /// Undoes one [`pass`](Self::pass).
    pub(crate) fn refund(&self) {
        let _before = self.due.try_update(AcqRel, Relaxed, |due| due.checked_sub(self.every));
    }

    /// The time until the next event may pass.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        self.backlog(now).saturating_sub(Duration::from_nanos(self.burst_nanos))
    }

    /// Whether a whole burst may pass, as with a new limiter.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        self.backlog(now).is_zero()
    }

    fn backlog(&self, now: Instant) -> Duration {
        Duration::from_nanos(self.due.load(Relaxed))
            .saturating_sub(now.saturating_duration_since(self.created_at))
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_reported_in_a_burst_and_then_periodically_with_a_count() {
        let (limit, now) = (RateLimit::new(3, EVERY), Instant::now());
        let passed: Vec<_> = (0..1000).filter_map(|_| limit.pass(now)).collect();
        assert_eq!(passed, [0, 0, 0]);
        assert_eq!(limit.pass(now + EVERY), Some(997));
        assert_eq!(limit.pass(now + EVERY), None);
        assert_eq!(limit.pass(now + EVERY * 2), Some(1));
        // After a pause the whole burst is available again, but no more than that.
        let later = now + EVERY * 3600;
        assert_eq!((0..10).filter(|_| limit.pass(later).is_some()).count(), 3);
    }
}
