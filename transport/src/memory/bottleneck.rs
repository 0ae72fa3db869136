//! The bandwidth limit and queue of one direction of a link.

use std::{num::NonZeroU64, time::Duration};

use tokio::time::Instant;

/// Maximum queueing delay at which the queue still accepts a packet. Further bytes stay in their channels,
/// where they are ordered by priority.
const QUEUE_MAX: Duration = Duration::from_millis(20);
/// The simulated packet rate. It is fixed and the packet size scales with the bandwidth, so a fast link takes
/// no more steps to simulate.
const PACKETS_PER_SECOND: u64 = 200;
/// Minimum size of a simulated packet.
const PACKET_BYTES_MIN: u64 = 1200;

/// A bandwidth limit shared by all sessions in one direction of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bottleneck {
    bytes_per_second: NonZeroU64,
    /// The time at which the last queued packet has been transmitted.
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

    /// The time at which the queue accepts the next packet, or `None` if it has capacity now.
    pub(super) fn full_until(&self, now: Instant) -> Option<Instant> {
        (self.empty_at > now + QUEUE_MAX).then(|| self.empty_at - QUEUE_MAX)
    }

    /// Queues a packet, and returns the time at which its transmission completes.
    pub(super) fn enqueue(&mut self, bytes: usize, now: Instant) -> Instant {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        self.empty_at = self.empty_at.max(now) + Duration::from_nanos(nanos);
        self.empty_at
    }
}
