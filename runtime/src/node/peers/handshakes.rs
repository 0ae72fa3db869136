//! Prioritizes incoming handshakes over new dials. A busy node finishes the handshakes that peers are waiting
//! for before it starts more, so that an overloaded mesh does not waste time on handshakes that complete too
//! late.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep};

/// Dials wait while at least this many incoming handshakes are in flight.
const BUSY: usize = 4;
/// Maximum delay of a dial. Unauthenticated peers can start handshakes, and must not be able to block this
/// node's dials.
const GIVE_WAY_MAX: Duration = Duration::from_millis(500);
/// Polling interval of a delayed dial.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts the incoming handshakes in flight.
#[derive(Debug, Default)]
pub(crate) struct Handshakes(AtomicUsize);

/// A guard that counts one handshake until it is dropped.
pub(super) struct Counted<'a>(&'a Handshakes);

impl Handshakes {
    pub(super) fn count(&self) -> Counted<'_> {
        self.0.fetch_add(1, Relaxed);
        Counted(self)
    }

    /// Waits while many handshakes are in flight.
    pub(super) async fn give_way(&self) {
        let began = Instant::now();
        while self.0.load(Relaxed) >= BUSY && began.elapsed() < GIVE_WAY_MAX {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_dial_waits_for_many_handshakes_but_not_for_ever() {
        let (handshakes, began) = (Handshakes::default(), Instant::now());
        let mut under_way: Vec<_> = (0..BUSY).map(|_| handshakes.count()).collect();
        handshakes.give_way().await;
        assert_eq!(began.elapsed(), GIVE_WAY_MAX);
        under_way.pop();
        handshakes.give_way().await;
        assert_eq!(began.elapsed(), GIVE_WAY_MAX, "a few handshakes delay no dial");
    }
}
