//! How recently the store has confirmed an activation's claim.

use std::time::Duration;

use tokio::time::Instant;

/// The last successful commit of an activation.
#[derive(Default)]
pub(in crate::durable) struct Confirmation {
    sent: Option<Sent>,
    pub(in crate::durable) round_trip: Duration,
    earlier_round_trip: Duration,
}

/// When a commit was sent. Only the wall clock advances during a suspend.
#[derive(Clone, Copy)]
pub(in crate::durable) struct Sent {
    pub(in crate::durable) at: Instant,
    pub(in crate::durable) unix_ms: u64,
}

impl Confirmation {
    pub(in crate::durable) fn renew(&mut self, sent: Sent) {
        *self = Self { sent: Some(sent), round_trip: sent.at.elapsed(), earlier_round_trip: self.round_trip };
    }

    /// Whether it was sent within the last two round trips. No guarantee rests on this; see [`lookup`](crate::durable::idempotency::lookup).
    pub(in crate::durable) fn is_recent(&self, now_ms: u64) -> bool {
        let Some(sent) = self.sent else { return false };
        let age = sent.at.elapsed().max(Duration::from_millis(now_ms.saturating_sub(sent.unix_ms)));
        // A pause of the process lengthens one of them.
        age < 2 * self.round_trip.min(self.earlier_round_trip)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_confirmation_outlasts_neither_a_pause_nor_a_suspend() {
        let mut confirmation = Confirmation::default();
        for (round_trip_ms, is_recent) in [(20, false), (20, true), (5000, false), (20, true)] {
            let sent = Sent { at: Instant::now(), unix_ms: 0 };
            advance(Duration::from_millis(round_trip_ms)).await;
            confirmation.renew(sent);
            assert_eq!(confirmation.is_recent(round_trip_ms), is_recent);
        }
        assert!(!confirmation.is_recent(5000));
        advance(Duration::from_millis(20)).await;
        assert!(!confirmation.is_recent(0));
    }
}
