//! quinn's BBR, with a cap on its window after heavy loss.
//!
//! Without the cap, BBR overflows the bottleneck queue, which then drops a fifth of its packets or more. A
//! round trip with heavy loss reveals the capacity of the path, so the window is capped near that value.

#![expect(clippy::disallowed_types, reason = "quinn's trait uses std's `Instant`")]

use std::{any::Any, sync::Arc, time::Instant};

use quinn::congestion::{BbrConfig, Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// Loss is heavy if the bytes lost in a round trip exceed both `FEW_PACKETS_BYTES` and the round trip's total
/// bytes (delivered and lost) divided by this number.
const HEAVY_LOSS_DIVISOR: u64 = 16;
const FEW_PACKETS_BYTES: u64 = 6000;
/// The lowest cap. It holds two of the largest packets.
const CAP_BYTES_MIN: u64 = 16 * 1024;

pub(super) struct Factory;

struct CappedBbr {
    bbr: Box<dyn Controller>,
    cap: u64,
    round: Round,
}

/// One round trip. It ends when a packet sent after its start is acknowledged.
#[derive(Clone, Copy)]
struct Round {
    started_at: Instant,
    /// The number of bytes acknowledged in this round trip.
    delivered: u64,
    /// The number of bytes lost in this round trip.
    lost: u64,
}

impl Round {
    const fn new(started_at: Instant) -> Self {
        Self { started_at, delivered: 0, lost: 0 }
    }

    /// Computes the cap after this round trip, given the `window` used in it. The cap falls to no less than
    /// half of `window`, because an outage delivers nothing and so says nothing about the path's capacity.
    fn next_cap(&self, cap: u64, window: u64) -> u64 {
        if self.lost > FEW_PACKETS_BYTES.max((self.delivered + self.lost) / HEAVY_LOSS_DIVISOR) {
            self.delivered.max(window / 2).max(CAP_BYTES_MIN)
        } else {
            cap.saturating_add(cap / HEAVY_LOSS_DIVISOR)
        }
    }
}

// === impl Factory, CappedBbr ===

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let bbr = Arc::new(BbrConfig::default()).build(now, mtu);
        Box::new(CappedBbr { bbr, cap: u64::MAX, round: Round::new(now) })
    }
}

impl Controller for CappedBbr {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.bbr.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.bbr.on_ack(now, sent, bytes, app_limited, rtt);
        self.round.delivered += bytes;
        if sent > self.round.started_at {
            self.cap = std::mem::replace(&mut self.round, Round::new(now)).next_cap(self.cap, self.window());
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_acked: Option<u64>) {
        self.bbr.on_end_acks(now, in_flight, app_limited, largest_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.bbr.on_congestion_event(now, sent, is_persistent, lost_bytes);
        self.round.lost += lost_bytes;
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.bbr.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.bbr.window().min(self.cap)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { bbr: self.bbr.clone_box(), cap: self.cap, round: self.round })
    }

    fn initial_window(&self) -> u64 {
        self.bbr.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_heavy_loss_lowers_the_cap() {
        let started_at = tokio::time::Instant::now().into_std();
        let after = |delivered, lost| Round { started_at, delivered, lost }.next_cap(1_600_000, 1_600_000);
        assert_eq!(after(1_000_000, 300_000), 1_000_000);
        assert_eq!(after(1_000_000, 30_000), 1_700_000, "random loss");
        assert_eq!(after(1200, 1200), 1_700_000, "one packet of an idle session");
        assert_eq!(after(1200, 300_000), 800_000, "an outage");
    }
}
