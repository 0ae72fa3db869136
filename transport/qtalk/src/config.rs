//! Session limits.

use std::time::Duration;

/// Limits and timeouts of a qmux session. See [`qmux`](crate::qmux#memory) for the resulting memory use.
///
/// Sizes are clamped to the range that the protocol allows.
///
/// ```
/// let mut config = qmesh_qtalk::Config::default();
/// config.channels_max = 64;
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// Maximum receive window of one channel: the bytes that the peer may send before the application reads
    /// them. Default: 4 MiB. At least 18.
    pub window_bytes_max: u32,
    /// Receive window shared by all channels, in addition to the 8 KiB that each channel always has. Default:
    /// 32 MiB.
    pub shared_window_bytes: u32,
    /// Maximum size of an incoming DATA message. A channel advertises at most half of its initial window.
    /// Longer writes arrive in several messages. Default: 1 MiB. From 9 bytes to 16 MiB.
    pub packet_bytes_max: u32,
    /// Maximum number of concurrent channels opened by each side. A channel counts until the application
    /// drops it. Default: 4096.
    pub channels_max: usize,
    /// Maximum number of incoming channels queued for `accept`. With 0, the session rejects every channel.
    /// Default: 4096.
    pub accept_queue_max: usize,
    /// Timeout for three kinds of stall: the application does not accept queued channels, the peer does not
    /// read the replies to its own messages, or the peer grants no window for a write that was unfinished at
    /// [`Machine::close`](crate::qmux::Machine::close). Default: 30 s.
    pub stall_timeout: Duration,
    /// Timeout for sending queued data after the session is closed. Default: 5 s.
    pub close_timeout: Duration,
}

// === impl Config ===

impl Default for Config {
    fn default() -> Self {
        Self {
            window_bytes_max: 4 << 20,
            shared_window_bytes: 32 << 20,
            packet_bytes_max: 1 << 20,
            channels_max: 4096,
            accept_queue_max: 4096,
            stall_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(5),
        }
    }
}
