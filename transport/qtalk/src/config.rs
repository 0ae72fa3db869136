//! The bounds of a session.

use std::time::Duration;

/// The bounds of a session of qtalk's qmux. [`qmux`](crate::qmux#memory) says how they add up.
///
/// A size that the protocol does not allow is replaced by the nearest size that it allows.
///
/// ```
/// let mut config = qmesh_qtalk::Config::default();
/// config.channels_max = 64;
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// The largest window of one channel: the bytes that the peer may send before the program reads
    /// them. Default: 4 MiB. At least 18.
    pub window_bytes_max: u32,
    /// The bytes that the windows of all channels share, beyond the 8 KiB that each channel always
    /// has. Default: 32 MiB.
    pub shared_window_bytes: u32,
    /// The longest DATA message that the peer may send. A channel advertises at most half of its
    /// first window. A longer write of the peer arrives in several messages. Default: 1 MiB. From 9
    /// to 16 MiB.
    pub packet_bytes_max: u32,
    /// The channels that each side may have opened at a time. A channel counts until the program
    /// drops it. Default: 4096.
    pub channels_max: usize,
    /// The channels of the peer that may wait for `accept`. With 0, the session refuses every
    /// channel. Default: 4096.
    pub accept_queue_max: usize,
    /// How long the session waits for a program that does not accept, for a peer that provokes
    /// replies and does not read them, and for window for a write that
    /// [`Machine::close`](crate::qmux::Machine::close) found unfinished. Default: 30 s.
    pub stall_timeout: Duration,
    /// How long a closed session tries to send its queued data. Default: 5 s.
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
