//! The wall clock of a node, used for incarnation numbers and certificate expiry.
//!
//! Timers and deadlines use tokio's clock instead.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use crate::time::duration::millis;

/// A clock that returns milliseconds since the Unix epoch. The default is the system clock.
#[derive(Clone, Default)]
pub(crate) struct WallClock {
    /// Replaces the system clock.
    simulated: Option<Arc<dyn Fn() -> u64 + Send + Sync>>,
}

impl WallClock {
    #[cfg(feature = "testing")]
    pub(crate) fn of(now_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { simulated: Some(Arc::new(now_ms)) }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        match &self.simulated {
            Some(now_ms) => now_ms(),
            None => unix_ms(SystemTime::now()),
        }
    }

    /// Whether this is the system clock, and a test has paused tokio's.
    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "compares with the real clock")]
    pub(super) fn ignores_virtual_time(&self) -> bool {
        if self.simulated.is_some() {
            return false;
        }
        let before = std::time::Instant::now();
        let of_tokio = tokio::time::Instant::now().into_std();
        !(before..=std::time::Instant::now()).contains(&of_tokio)
    }
}

/// The system time, by which handshakes verify certificates even in a simulation.
pub(crate) fn system_time() -> SystemTime {
    SystemTime::now()
}

/// Converts a time to milliseconds since the Unix epoch.
pub(crate) fn unix_ms(date: SystemTime) -> u64 {
    millis(date.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Converts a time to seconds since the Unix epoch.
pub(crate) fn unix_secs(date: SystemTime) -> u64 {
    date.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

// === impl WallClock ===

impl_debug!(WallClock, it => it.now_ms());
