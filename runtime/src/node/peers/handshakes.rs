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
const DIAL_DELAY_MAX: Duration = Duration::from_millis(500);
/// Polling interval of a delayed dial.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts the incoming handshakes in flight.
#[derive(Debug, Default)]
pub(crate) struct Handshakes(AtomicUsize);

/// A guard that counts one handshake until it is dropped.
pub(super) struct HandshakeGuard<'a>(&'a Handshakes);

impl Handshakes {
    pub(super) fn count(&self) -> HandshakeGuard<'_> {
        self.0.fetch_add(1, Relaxed);
        HandshakeGuard(self)
    }

    /// Waits while many handshakes are in flight.
    pub(super) async fn wait_while_busy(&self) {
        let began = Instant::now();
        while self.0.load(Relaxed) >= BUSY && began.elapsed() < DIAL_DELAY_MAX {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for HandshakeGuard<'_> {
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
        let mut in_flight: Vec<_> = (0..BUSY).map(|_| handshakes.count()).collect();
        handshakes.wait_while_busy().await;
        assert_eq!(began.elapsed(), DIAL_DELAY_MAX);
        in_flight.pop();
        handshakes.wait_while_busy().await;
        assert_eq!(began.elapsed(), DIAL_DELAY_MAX, "a few handshakes delay no dial");
    }
}
