//! All settings of the QUIC transport.

use std::{sync::Arc, time::Duration};

use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

use super::{CongestionControl, allowance};
use crate::ConfigError;

/// The smallest packet that every QUIC path carries, in bytes of UDP payload.
const MTU_MIN: u16 = 1200;
/// Upper limit of `mtu_max`, enforced by `validate`. With larger packets, a GSO batch exceeds the largest UDP
/// datagram, and throughput drops.
const MTU_MAX: u16 = 6500;
/// Maximum number of bytes that an incoming peer may send before we accept its certificate. After that,
/// `session_window` applies.
const UNAUTHENTICATED_BYTES_MAX: u32 = 64 << 10;
/// Maximum time for which the peer may delay an acknowledgement while fewer than `unacknowledged_packets` are
/// outstanding. It is short because closing a stream and draining a node both wait for acknowledgements.
const ACKNOWLEDGEMENT_DELAY_MAX: Duration = Duration::from_millis(5);

/// The settings of a [`QuicEndpoint`](super::QuicEndpoint). Start from a preset and change what you
/// need:
///
/// ```
/// let mut config = qmesh_transport::QuicConfig::lan();
/// config.channel_window = 4_000_000; // these hosts have a fast link
/// config.validate()?;
/// # Ok::<(), qmesh_transport::ConfigError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuicConfig {
    /// A session closes if nothing is received for this long. Default 5 s (local 1 s, wan 30 s). The smaller
    /// of the two sides' values applies. Detecting a killed peer can take up to one `keep_alive` longer. This
    /// also limits a dial that gets no response. Cost of a small value: false positives on a bad network.
    pub idle_timeout: Duration,
    /// The keep-alive interval: the longest time for which a session sends nothing. Default 1.5 s (local 300
    /// ms, wan 9 s). At most half of `idle_timeout`. Cost: one packet of about 40 bytes each way, per
    /// interval and idle session.
    pub keep_alive: Duration,
    /// The time limit for a handshake, on either side. The DNS lookup before the handshake has the same
    /// limit. Default 5 s (wan 10 s).
    pub handshake_timeout: Duration,
    /// Maximum number of channels that the peer may have open at once. Default 4096. Cost: about 1 KiB per
    /// open channel. The peer's limit starts at 64, doubles whenever half of it is in use, and uses about 100
    /// bytes per allowed channel. A peer that opens many channels at once therefore waits for a few round
    /// trips.
    pub channels_max: u32,
    /// Maximum number of in-flight or unread bytes per channel. Default 1,250,000 (wan 6,000,000). Set it to
    /// the bandwidth-delay product of the path. If a reader stalls, its writer blocks at this limit and
    /// `send_window`.
    pub channel_window: u32,
    /// Maximum number of in-flight or unread bytes across all channels of a session. Default 64 MiB (wan 256
    /// MiB). Cost: the memory that a peer can make us hold. Each stalled reader occupies up to one
    /// `channel_window` of this window. Once stalled readers fill it, no channel of the session receives
    /// anything, so it should be many times `channel_window`; the default is about fifty times. Nodes limit
    /// the stalled streams of their calls to half of it.
    pub session_window: u32,
    /// Maximum number of written but unacknowledged bytes across all channels of a session. Default 8 MiB
    /// (wan 32 MiB). When it is full, channels take turns using a reserve of the same size. Cost: the memory
    /// that a slow peer can make us hold.
    pub send_window: u64,
    /// The congestion controller for data that this endpoint sends. Default CUBIC (wan BBR).
    pub congestion_control: CongestionControl,
    /// The upper limit for path MTU discovery, in bytes of UDP payload: 1200 to 6500. Default 6400, which
    /// suits jumbo frames and the loopback interface (wan 1452, which fits an Ethernet frame). Packets start
    /// at 1200 bytes, and grow to the largest size that the path and both nodes allow. Cost: receive buffers
    /// for 2048 packets per endpoint (3 MiB for 1452 bytes, 13 MiB for 6400).
    pub mtu_max: u16,
    /// How many packets the peer may leave unacknowledged: 1 to 10. The next packet triggers an immediate
    /// acknowledgement. Default 4; with 1, QUIC's usual value, busy callers make twice as many system calls.
    /// Cost of a large value: a new session, whose initial window is ten packets, can stall once for 5 ms.
    pub unacknowledged_packets: u8,
    /// The size of the UDP socket's buffer in each direction, in bytes. Default 4 MiB. If the OS grants less
    /// (Linux: `net.core.rmem_max` and `wmem_max`), bursts may lose packets, which `qmesh doctor` reports.
    pub udp_buffer: usize,
    /// Whether the kernel splits one large write into packets (GSO). Default true. If the kernel or
    /// device does not support it, the first failure switches to sending one packet at a time.
    pub segmentation_offload: bool,
    /// Maximum number of incoming peers waiting for their handshake to start. Default 1024. Further peers are
    /// ignored, and retry.
    pub incoming_max: usize,
    /// Maximum number of bytes buffered for all waiting incoming peers together. Default 4 MiB.
    pub incoming_buffer: u64,
}

impl QuicConfig {
    /// The preset for nodes on one host, and for tests. A killed peer is detected in just over a second.
    #[must_use]
    pub fn local() -> Self {
        Self { idle_timeout: Duration::from_secs(1), keep_alive: Duration::from_millis(300), ..Self::lan() }
    }

    /// The preset for nodes in one network. This is the default.
    #[must_use]
    pub fn lan() -> Self {
        Self {
            idle_timeout: Duration::from_secs(5),
            keep_alive: Duration::from_millis(1500),
            handshake_timeout: Duration::from_secs(5),
            channels_max: 4096,
            channel_window: 1_250_000,
            session_window: 64 << 20,
            send_window: 8 << 20,
            congestion_control: CongestionControl::Cubic,
            mtu_max: 6400,
            unacknowledged_packets: 4,
            udp_buffer: 4 << 20,
            segmentation_offload: true,
            incoming_max: 1024,
            incoming_buffer: 4 << 20,
        }
    }

    /// The preset for nodes at several sites: longer timeouts, larger windows for long round trips, and BBR.
    #[must_use]
    pub fn wan() -> Self {
        Self {
            idle_timeout: Duration::from_secs(30),
            keep_alive: Duration::from_secs(9),
            handshake_timeout: Duration::from_secs(10),
            channel_window: 6_000_000,
            session_window: 256 << 20,
            send_window: 32 << 20,
            congestion_control: CongestionControl::Bbr,
            mtu_max: 1452,
            ..Self::lan()
        }
    }

    /// Checks that the settings are valid and consistent.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let keep_alive_fits = self.idle_timeout >= 2 * self.keep_alive;
        let idle_range = Duration::from_millis(100)..=Duration::from_secs(3600);
        ConfigError::check(
            idle_range.contains(&self.idle_timeout),
            "idle_timeout",
            "must be 100 ms to one hour",
        )?;
        ConfigError::check(!self.keep_alive.is_zero(), "keep_alive", "must be more than zero")?;
        ConfigError::check(keep_alive_fits, "keep_alive", "must be at most half of idle_timeout")?;
        ConfigError::check(!self.handshake_timeout.is_zero(), "handshake_timeout", "must be more than zero")?;
        ConfigError::check(self.channels_max > 0, "channels_max", "must be at least 1")?;
        ConfigError::check(self.channel_window > 0, "channel_window", "must be at least 1")?;
        let window_fits = self.session_window >= self.channel_window;
        ConfigError::check(window_fits, "session_window", "must be at least channel_window")?;
        ConfigError::check(self.session_window < 1 << 30, "session_window", "must be less than 1 GiB")?;
        ConfigError::check(self.send_window > 0, "send_window", "must be at least 1")?;
        ConfigError::check((MTU_MIN..=MTU_MAX).contains(&self.mtu_max), "mtu_max", "must be 1200 to 6500")?;
        let is_threshold_valid = (1..=10).contains(&self.unacknowledged_packets);
        ConfigError::check(is_threshold_valid, "unacknowledged_packets", "must be 1 to 10")?;
        ConfigError::check(self.udp_buffer > 0, "udp_buffer", "must be at least 1")?;
        ConfigError::check(self.incoming_max > 0, "incoming_max", "must be at least 1")
    }

    /// The settings of connections that we dial. An acceptor confirms a session on one
    /// unidirectional stream, so a dialer allows one such stream and an acceptor none.
    pub(super) fn dialing(&self) -> Arc<TransportConfig> {
        self.transport(1, self.session_window)
    }

    /// The settings of connections that we accept, until the peer is authenticated.
    pub(super) fn accepting(&self) -> Arc<TransportConfig> {
        self.transport(0, self.session_window.min(UNAUTHENTICATED_BYTES_MAX))
    }

    fn transport(&self, confirmations: u32, window: u32) -> Arc<TransportConfig> {
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(self.mtu_max);
        // The ACK frequency extension is negotiated in the handshake, and is not used if the peer lacks it.
        let mut acknowledgements = AckFrequencyConfig::default();
        acknowledgements
            .ack_eliciting_threshold(self.unacknowledged_packets.into())
            .max_ack_delay(Some(ACKNOWLEDGEMENT_DELAY_MAX));
        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_bidi_streams(allowance::initial_limit(self.channels_max).into())
            .max_concurrent_uni_streams(confirmations.into())
            .max_idle_timeout(IdleTimeout::try_from(self.idle_timeout).ok())
            .keep_alive_interval(Some(self.keep_alive))
            .stream_receive_window(self.channel_window.into())
            .receive_window(VarInt::from_u32(window))
            .send_window(self.send_window)
            .congestion_controller_factory(self.congestion_control.factory())
            .mtu_discovery_config(Some(mtu))
            .ack_frequency_config(Some(acknowledgements))
            .enable_segmentation_offload(self.segmentation_offload)
            // This crate sends no datagrams, so it needs no buffer for them.
            .datagram_receive_buffer_size(None);
        Arc::new(transport)
    }
}

impl Default for QuicConfig {
    fn default() -> Self {
        Self::lan()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_presets_are_valid() {
        for preset in [QuicConfig::local(), QuicConfig::lan(), QuicConfig::wan()] {
            preset.validate().unwrap();
        }
    }

    #[test]
    fn validation_names_the_invalid_setting() {
        let check = |change: fn(&mut QuicConfig), field: &str| {
            let mut config = QuicConfig::default();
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
        check(|c| c.mtu_max = 9000, "mtu_max");
        check(|c| c.unacknowledged_packets = 0, "unacknowledged_packets");
        check(|c| c.unacknowledged_packets = 11, "unacknowledged_packets");
        check(|c| c.incoming_max = 0, "incoming_max");
    }
}
