//! Limits how many channels a peer may have open. The limit starts low and doubles whenever half of
//! it is in use.
//!
//! The limit starts low because quinn reserves about 100 bytes for each stream that the peer may open, used
//! or not. For thousands of channels, that would be most of the memory of a session.

use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{Connection, VarInt};

/// The peer's channel limit at the start of a session.
const INITIAL_CHANNELS: u32 = 64;

/// The peer's channel limit in one session, and the number of channels that it has open.
#[derive(Debug)]
pub(super) struct Allowance {
    usage: Mutex<Usage>,
    channels_max: u32,
}

#[derive(Debug)]
struct Usage {
    channels: u32,
    /// The peer's current channel limit.
    allowed: u32,
}

/// A channel that the peer has opened. It counts until both of its halves are dropped.
#[derive(Debug)]
pub(super) struct AcceptedChannel(Arc<Allowance>);

/// Returns the peer's initial channel limit.
pub(super) fn initial_limit(channels_max: u32) -> u32 {
    channels_max.min(INITIAL_CHANNELS)
}

impl Allowance {
    /// Creates the allowance for a new session.
    pub(super) fn new(channels_max: u32) -> Self {
        Self { usage: Mutex::new(Usage { channels: 0, allowed: initial_limit(channels_max) }), channels_max }
    }

    /// Counts a new channel, and raises the limit if half of it is now in use.
    pub(super) fn accept(self: &Arc<Self>, connection: &Connection) -> Arc<AcceptedChannel> {
        if let Some(new_limit) = self.raise_limit() {
            connection.set_max_concurrent_bi_streams(VarInt::from_u32(new_limit));
        }
        Arc::new(AcceptedChannel(Arc::clone(self)))
    }

    fn raise_limit(&self) -> Option<u32> {
        let mut usage = self.usage.lock();
        usage.channels += 1;
        let raise = usage.allowed < self.channels_max && usage.channels >= usage.allowed.div_ceil(2);
        raise.then(|| {
            usage.allowed = usage.allowed.saturating_mul(2).min(self.channels_max);
            usage.allowed
        })
    }
}

// === impl AcceptedChannel ===

impl Drop for AcceptedChannel {
    fn drop(&mut self) {
        self.0.usage.lock().channels -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_doubles_when_half_is_used_up_to_the_maximum() {
        let allowance = Arc::new(Allowance::new(100));
        let raised: Vec<_> = (1..=100).filter_map(|open| Some((open, allowance.raise_limit()?))).collect();
        assert_eq!(raised, [(32, 100)]);
        let allowance = Arc::new(Allowance::new(4096));
        let raised: Vec<_> = (1..=300).filter_map(|open| Some((open, allowance.raise_limit()?))).collect();
        assert_eq!(raised, [(32, 128), (64, 256), (128, 512), (256, 1024)]);
        assert_eq!(Allowance::new(3).raise_limit(), None, "the initial limit is already the maximum");
    }

    #[test]
    fn channels_that_have_ended_do_not_count() {
        let allowance = Arc::new(Allowance::new(4096));
        for _ in 0..1000 {
            assert_eq!(allowance.raise_limit(), None);
            drop(AcceptedChannel(Arc::clone(&allowance)));
        }
    }
}
