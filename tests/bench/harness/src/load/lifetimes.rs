//! Records when actors start and stop.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// Records when the actors of one batch start and stop.
#[derive(Clone, Debug, Default)]
pub struct Lifetimes {
    timings: Arc<Mutex<Timings>>,
    /// Notified whenever an actor stops.
    actor_stopped: Arc<Notify>,
}

/// A guard that an actor holds while it runs.
#[derive(Debug)]
pub struct LifetimeGuard(Lifetimes);

#[derive(Debug, Default)]
struct Timings {
    starts: EventTimes,
    stops: EventTimes,
}

/// The times of the first and last event, and the number of events.
#[derive(Debug, Default)]
struct EventTimes {
    first_and_last: Option<(Instant, Instant)>,
    count: u64,
}

// === impl Lifetimes ===

impl Lifetimes {
    /// Records the start of an actor.
    #[must_use]
    pub fn begin(&self) -> LifetimeGuard {
        self.timings.lock().starts.add();
        LifetimeGuard(self.clone())
    }

    /// Waits until every started actor has stopped.
    pub async fn all_ended(&self) {
        loop {
            let actor_stopped = self.actor_stopped.notified();
            if self.have_all_ended() {
                return;
            }
            actor_stopped.await;
        }
    }

    fn have_all_ended(&self) -> bool {
        let timings = self.timings.lock();
        timings.stops.count == timings.starts.count
    }

    /// Returns the number of measured actors, and the time that it took to start and stop them. The time is
    /// the span from the first to the last start, plus the span from the first to the last stop. These spans
    /// do not cover the work for the first actor, so that actor is not counted.
    pub(crate) fn took(&self) -> (u64, Duration) {
        let timings = self.timings.lock();
        (timings.starts.count.saturating_sub(1), timings.starts.span() + timings.stops.span())
    }
}

// === impl LifetimeGuard ===

impl Drop for LifetimeGuard {
    fn drop(&mut self) {
        self.0.timings.lock().stops.add();
        self.0.actor_stopped.notify_waiters();
    }
}

// === impl EventTimes ===

impl EventTimes {
    fn add(&mut self) {
        let now = Instant::now();
        let (first, _) = self.first_and_last.unwrap_or((now, now));
        self.first_and_last = Some((first, now));
        self.count += 1;
    }

    fn span(&self) -> Duration {
        self.first_and_last.map_or(Duration::ZERO, |(first, last)| last - first)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_between_the_last_start_and_the_first_stop_is_excluded() {
        let second = Duration::from_secs(1);
        let lifetimes = Lifetimes::default();
        let first = lifetimes.begin();
        advance(second).await;
        let last = lifetimes.begin();
        advance(100 * second).await;
        drop(first);
        advance(2 * second).await;
        drop(last);
        lifetimes.all_ended().await;
        assert_eq!(lifetimes.took(), (1, 3 * second));
    }
}
