//! The current time on the wall clock and on the monotonic clock.

use rustls_pki_types::UnixTime;
use tokio::time::Instant;

/// A reading of the wall clock, for certificates, and of the monotonic clock, for failure detection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) wall: UnixTime,
    pub(crate) instant: Instant,
}

impl Now {
    /// Reads both clocks. Gossip uses no other source of time for its checks.
    pub(crate) fn read() -> Self {
        Self { wall: UnixTime::now(), instant: Instant::now() }
    }
}
