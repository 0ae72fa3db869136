//! All settings of sessions over byte streams.

use std::time::Duration;

#[cfg(feature = "websocket")]
use crate::WebConfig;
use crate::{ConfigError, QuicConfig};

/// The settings of a [`StreamEndpoint`](super::StreamEndpoint). Start from a preset, or from the
/// [`QuicConfig`] of the same node, and change what you need:
///
/// ```
/// let mut config = qmesh_transport::StreamConfig::lan();
/// config.channels_max = 1024;
/// config.validate()?;
/// # Ok::<(), qmesh_transport::ConfigError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamConfig {
    /// A session closes if nothing is received for this long. Default 5 s (local 1 s, wan 30 s). A killed
    /// peer is usually detected immediately, because its OS closes the stream. Cost of a small value: false
    /// positives on a bad network. On an overloaded host, a session within that host gets up to eight times as
    /// long.
    pub idle_timeout: Duration,
    /// The peer is pinged if nothing is received for this long. Default 1.5 s (local 300 ms, wan 9 s). At
    /// most half of `idle_timeout`. Cost: about 30 bytes each way, per interval and idle session. A session
    /// within one host uses half of `idle_timeout` instead, and sends no pings while it is idle.
    pub keep_alive: Duration,
    /// The time limit for a handshake, on either side. The DNS lookup before the handshake has the same
    /// limit. Default 5 s (wan 10 s).
    pub handshake_timeout: Duration,
    /// Maximum number of channels that the peer may have open at once. Default 4096. Cost: about 1 KiB per
    /// open channel.
    pub channels_max: u32,
    /// Maximum number of in-flight or unread bytes per channel. Default 1,250,000 (wan 6,000,000). Set it to
    /// the bandwidth-delay product of the path. If a reader stalls, its writer blocks once it reaches this
    /// limit or `send_window`.
    pub channel_window: u32,
    /// Maximum number of in-flight or unread bytes across all channels of a session. Default 64 MiB (wan 256
    /// MiB). Cost: the memory that a peer can make us hold. Each stalled reader occupies up to one
    /// `channel_window` of this window.
    pub session_window: u32,
    /// Maximum number of bytes written but not yet passed to the OS, across all channels of a session, plus
    /// 16 KiB per channel. Default 1 MiB. Cost: the memory that a slow peer can make us hold.
    pub send_window: u32,
    /// Maximum number of incoming peers waiting for their handshake to start. Default 1024. Further peers are
    /// turned away, and retry.
    pub incoming_max: usize,
    /// The HTTP proxy and web certificates for `ws` and `wss`.
    #[cfg(feature = "websocket")]
    pub web: WebConfig,
}

impl StreamConfig {
    /// The preset for nodes on one host, and for tests. A hung peer is detected in just over a second.
    #[must_use]
    pub fn local() -> Self {
        Self::from(&QuicConfig::local())
    }

    /// The preset for nodes in one network. This is the default.
    #[must_use]
    pub fn lan() -> Self {
        Self::from(&QuicConfig::lan())
    }

    /// The preset for nodes at several sites: longer timeouts, and larger windows for long round trips.
    #[must_use]
    pub fn wan() -> Self {
        Self::from(&QuicConfig::wan())
    }

    /// Checks that the settings are valid and consistent.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let idle_range = Duration::from_millis(100)..=Duration::from_secs(3600);
        ConfigError::check(
            idle_range.contains(&self.idle_timeout),
            "idle_timeout",
            "must be 100 ms to one hour",
        )?;
        ConfigError::check(!self.keep_alive.is_zero(), "keep_alive", "must be more than zero")?;
        let keep_alive_fits = self.idle_timeout >= 2 * self.keep_alive;
        ConfigError::check(keep_alive_fits, "keep_alive", "must be at most half of idle_timeout")?;
        ConfigError::check(!self.handshake_timeout.is_zero(), "handshake_timeout", "must be more than zero")?;
        ConfigError::check(self.channels_max > 0, "channels_max", "must be at least 1")?;
        ConfigError::check(self.channel_window > 0, "channel_window", "must be at least 1")?;
        let window_fits = self.session_window >= self.channel_window;
        ConfigError::check(window_fits, "session_window", "must be at least channel_window")?;
        ConfigError::check(self.session_window < 1 << 30, "session_window", "must be less than 1 GiB")?;
        ConfigError::check(self.send_window > 0, "send_window", "must be at least 1")?;
        #[cfg(feature = "websocket")]
        self.web.validate()?;
        ConfigError::check(self.incoming_max > 0, "incoming_max", "must be at least 1")
    }
}

impl Default for StreamConfig {
    fn default() -> Self {
        Self::lan()
    }
}

/// Copies the timeouts and windows, so that a session behaves the same on every path.
impl From<&QuicConfig> for StreamConfig {
    fn from(quic: &QuicConfig) -> Self {
        Self {
            idle_timeout: quic.idle_timeout,
            keep_alive: quic.keep_alive,
            handshake_timeout: quic.handshake_timeout,
            channels_max: quic.channels_max,
            channel_window: quic.channel_window,
            session_window: quic.session_window,
            send_window: 1 << 20,
            incoming_max: quic.incoming_max,
            #[cfg(feature = "websocket")]
            web: WebConfig::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_presets_are_valid() {
        for preset in [StreamConfig::local(), StreamConfig::lan(), StreamConfig::wan()] {
            preset.validate().unwrap();
        }
    }

    #[test]
    fn validation_names_the_invalid_setting() {
        let check = |change: fn(&mut StreamConfig), field: &str| {
            let mut config = StreamConfig::default();
            change(&mut config);
            assert_eq!(config.validate().unwrap_err().field, field);
        };
        check(|c| c.idle_timeout = Duration::from_millis(1), "idle_timeout");
        check(|c| c.keep_alive = c.idle_timeout, "keep_alive");
        check(|c| c.keep_alive = Duration::ZERO, "keep_alive");
        check(|c| c.handshake_timeout = Duration::ZERO, "handshake_timeout");
        check(|c| c.channels_max = 0, "channels_max");
        check(|c| c.session_window = 1, "session_window");
        check(|c| c.session_window = u32::MAX, "session_window");
        check(|c| c.send_window = 0, "send_window");
        check(|c| c.incoming_max = 0, "incoming_max");
    }
}
