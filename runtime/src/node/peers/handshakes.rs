//! The handshakes of incoming peers go before new dials. A busy node finishes what others wait for before
//! it begins more, so that an overloaded mesh does not spend its time on handshakes that come too late.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep};

/// From this many incoming handshakes on, dials wait.
const BUSY: usize = 4;
/// How long a dial waits at most. Strangers can begin handshakes, and must not stop this node's dials.
const GIVE_WAY_MAX: Duration = Duration::from_millis(500);
/// How often a dial that waits looks again.
const LOOK: Duration = Duration::from_millis(20);

/// Counts the handshakes of incoming peers that are under way.
#[derive(Debug, Default)]
pub(crate) struct Handshakes(AtomicUsize);

/// A handshake that counts until this is dropped.
pub(super) struct Counted<'a>(&'a Handshakes);

impl Handshakes {
    pub(super) fn count(&self) -> Counted<'_> {
        self.0.fetch_add(1, Relaxed);
        Counted(self)
    }

    /// Waits while many handshakes are under way.
    pub(super) async fn give_way(&self) {
        let began = Instant::now();
        while self.0.load(Relaxed) >= BUSY && began.elapsed() < GIVE_WAY_MAX {
            sleep(LOOK).await;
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
