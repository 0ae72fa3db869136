//! The limited bandwidth of one direction of a link, and the queue in front of it.

use std::{num::NonZeroU64, time::Duration};

use tokio::time::Instant;

/// The queue takes a packet while those before it need at most this long. Further bytes stay in their
/// channels, where priorities order them.
const QUEUE_MAX: Duration = Duration::from_millis(20);
/// Packets grow with the bandwidth, so that a fast link does not take more steps to simulate.
const PACKETS_PER_SECOND: u64 = 200;
/// Minimum size of a simulated packet.
const PACKET_BYTES_MIN: u64 = 1200;

/// All sessions in one direction share it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bottleneck {
    bytes_per_second: NonZeroU64,
    /// When the last queued packet has passed.
    empty_at: Instant,
}

impl Bottleneck {
    pub(super) const fn new(bytes_per_second: NonZeroU64, now: Instant) -> Self {
        Self { bytes_per_second, empty_at: now }
    }

    pub(super) fn packet_bytes(&self) -> usize {
        let bytes = (self.bytes_per_second.get() / PACKETS_PER_SECOND).max(PACKET_BYTES_MIN);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// When the queue takes the next packet. `None` if it does now.
    pub(super) fn full_until(&self, now: Instant) -> Option<Instant> {
        (self.empty_at > now + QUEUE_MAX).then(|| self.empty_at - QUEUE_MAX)
    }

    /// Queues a packet, and returns when it has passed.
    pub(super) fn enqueue(&mut self, bytes: usize, now: Instant) -> Instant {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        self.empty_at = self.empty_at.max(now) + Duration::from_nanos(nanos);
        self.empty_at
    }
}
