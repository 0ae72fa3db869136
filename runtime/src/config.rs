//! The settings and limits of a node, with their units and defaults.

use std::time::Duration;

#[cfg(feature = "websocket")]
use qmesh_transport::WebConfig;
use qmesh_transport::{QuicConfig, StreamConfig};
use tokio::time::Instant;

use crate::limit::{Limit, VALUE_MAX};

/// The default of [`Config::call_timeout`].
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Default maximum depth of nested calls. Part of the protocol: this value is omitted on the wire.
pub(crate) const HOPS: u32 = 32;
/// Default retry budget for a whole call tree. Part of the protocol, like [`HOPS`].
pub(crate) const RETRIES: u32 = 16;

/// The settings of a node. Start from a preset and change fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// QUIC settings.
    pub quic: QuicConfig,
    /// Settings for `ws` and `wss`: the HTTP proxy and web PKI certificates.
    #[cfg(feature = "websocket")]
    pub web: WebConfig,
    /// Gossip settings.
    pub gossip: qmesh_discovery::Config,
    /// The limits of channels and queues.
    pub limits: Limits,
    /// The number of *shards*: threads that run the node's sessions, each with its own tokio runtime. Default
    /// 0, at most 64. With 0, sessions use the runtime in which the node was started.
    ///
    /// A session's packets, channels and tasks stay on one shard. Services
    /// ([`Server::on_shard`](crate::Server::on_shard)) and tasks ([`Node::spawn`](crate::Node::spawn)) can be
    /// placed on a shard too. Messages within a shard need no cross-thread wakeup, which makes small calls
    /// faster. If callers and services run elsewhere, calls are slower than without shards, because every
    /// request and every reply wakes another thread.
    pub shards: usize,
    /// The timeout for a call, including all retries, unless the call sets its own. Default 10 s.
    pub call_timeout: Duration,
    /// Maximum time that a draining node waits for its calls, their streams and its own one-way sends.
    /// Default 25 s, below the 30 s grace period of Kubernetes. Streams that are still open after that are
    /// aborted with an error that reports the drain.
    pub drain_timeout: Duration,
    /// The part of a drain for the long polls and streams of ports, imports and workers, apart from downloads and uploads.
    /// By default, only those end early that are evidently endless: WebSockets, slow event streams of a GET, and what is older
    /// than the [`drain_timeout`](Self::drain_timeout).
    pub stream_grace: Option<Duration>,
    /// The interval at which the node contacts its seeds, so that a partitioned mesh heals. Default 2 s
    /// (`local`), 5 s (`lan`), 15 s (`wan`).
    pub seed_interval: Duration,
    /// The backoff before redialling a lost peer. It doubles from the first value up to the second. Default
    /// 50 ms to 2 s.
    pub redial: (Duration, Duration),
    /// Maximum depth of nested calls, where handlers call other services. Default 32. A deeper call is *not
    /// sent*.
    pub call_hops: u32,
    /// The retry budget shared by a call and all its nested calls. Default 16.
    pub call_retries: u32,
    /// Maximum ratio of retries to calls, across all calls. Default 0.2.
    pub retry_share: f32,
    /// Retries per second that are allowed in addition to that ratio. Default 10.
    pub retries_per_second: u32,
    /// Whether control clients may see the arguments of this node's calls (`qmesh tap --payload`). Default
    /// `false`.
    pub tap_payloads: bool,
    /// Whether a joining host may request a certificate from this node with a token from `qmesh ca invite`.
    /// Default `true`. The host gets one response and no session. If `false`, the node's port accepts only
    /// peers with certificates.
    pub invitations: bool,
    /// Whether the node relays sessions between members that have no direct path. Default `false`. The relay
    /// cannot read these sessions, but it receives and resends all their traffic.
    pub relay: bool,
    /// Maximum rate, per second, at which the node records whole traces that start here, for
    /// [`ControlClient::traces`](crate::diagnostics::ControlClient::traces) and `qmesh trace`. Default 50. 0 disables
    /// retention entirely.
    ///
    /// The node also records its own spans of traces that other nodes record or that OpenTelemetry samples,
    /// and one span for any other failed or slow call. Spans are held in memory: 8 MiB for recent traces, and
    /// another 8 MiB for traces that were slow, failed or started by a control client.
    pub kept_traces_per_second: u32,
    /// The latency at which a call counts as slow. Traces with a slow call are retained like failed traces.
    /// Default 100 ms.
    pub slow_call: Duration,
    /// Whether spans have the keys of entities, and the texts of service errors and panics, which may quote data.
    ///
    /// Every member can read a node's traces. So by default (`None`), they are recorded and exported, but withheld
    /// from other members if the service may refuse one of them. `Some(true)` shows them to all members, and
    /// `Some(false)` does not record them.
    pub trace_causes: Option<bool>,
    /// The arguments of [`set_limit`](Self::set_limit), in order.
    pub(crate) named_limits: Vec<(Limit, usize)>,
}

/// The limits of channels and queues.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum size of a call's arguments or reply, in bytes. Default 4 MiB. Larger messages are rejected
    /// before they are sent.
    pub message_bytes_max: usize,
    /// Maximum calls in flight from one caller on one channel. Default 32,768.
    pub calls_per_channel: usize,
    /// Maximum unacknowledged one-way sends from one caller on one channel. Default 8192.
    pub one_way_window: u64,
    /// Maximum size of a call's metadata in bytes, counting keys and values. Default 8 KiB. Larger metadata
    /// is rejected before it is sent.
    pub metadata_bytes_max: usize,
    /// Maximum bytes buffered per peer for large frames (over 4 KiB) that are still arriving or whose calls
    /// are waiting for a queue slot. All channels that the peer opened share one budget of this size, and the
    /// peer's replies have a separate budget of the same size. Default 64 MiB, and at least one frame. Up to
    /// 32 further frames wait; beyond that the channel is closed.
    pub large_frames_bytes_max: usize,
    /// Maximum bytes of replies that one peer may leave unread, across all channels of its session. Default
    /// 64 MiB, and at least two maximum-size replies. When another maximum-size reply would not fit, the node
    /// stops accepting calls from that peer, and its queued calls are *not executed*. A reply that does not
    /// fit is dropped, and the outcome of its call is *unknown*.
    pub unread_answers_bytes_max: usize,
    /// Whether to pace streams in favour of frequent calls on the same session. Default `true`. While calls
    /// arrive at least every 10 ms on a path with a round-trip time below 2 ms, the node limits the bytes in
    /// flight of its outgoing streams. Streams then slow calls by a factor of about 1.5 instead of 10, but
    /// lose throughput.
    pub pace_streams: bool,
    /// Maximum concurrent handshakes. Default 64. Further handshakes wait.
    pub handshakes: usize,
    /// Maximum sessions that a [relay](Config::relay) carries. Default 1024. Further sessions are rejected.
    pub relayed_sessions: usize,
    /// Maximum channels per peer that are waiting for their first frame. Default 64. Further channels wait.
    pub openings: usize,
    /// Timeout for a peer to send the first frame of a session or channel. Default 5 s.
    pub opening_timeout: Duration,
    /// The memory budget, in bytes, for everything that the node buffers for external clients, on all its
    /// listeners and tunnels. Requests that do not fit are rejected. Default `None`: a quarter of the process's
    /// memory limit on Linux, and 1 GiB elsewhere. Set it if several nodes with listeners share a process.
    pub memory_budget_bytes: Option<usize>,
}

/// The channels of a session that streams leave to calls.
const CALL_CHANNELS: usize = Limit::SessionChannels.default_max() - Limit::SessionStreams.default_max();
/// The maximum number of shards. `validate` rejects more.
const SHARDS_MAX: usize = 64;
/// Maximum timeout of a call, including timeouts received from peers. Longer ones are clamped.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the deadline for a call that starts now.
#[inline]
pub(crate) fn deadline_after(now: Instant, timeout: Duration) -> Instant {
    now + timeout.min(TIMEOUT_MAX)
}

fn channel_count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// A setting that is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} is out of range: {allowed}")]
pub struct ConfigError {
    setting: &'static str,
    allowed: &'static str,
}

impl Config {
    /// Validates the settings. [`NodeBuilder::start`](crate::NodeBuilder::start) calls this.
    ///
    /// # Errors
    /// The first setting that is out of range, with its range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        let counts = [limits.handshakes, limits.openings, limits.calls_per_channel, limits.message_bytes_max];
        let checks = [
            (counts.iter().all(|count| *count > 0), "limits", "at least 1 each"),
            (limits.message_bytes_max <= 1 << 30, "limits.message_bytes_max", "at most 1 GiB"),
            (limits.metadata_bytes_max <= 1 << 20, "limits.metadata_bytes_max", "at most 1 MiB"),
            (
                limits.memory_budget_bytes.is_none_or(|bytes| bytes >= 1 << 20),
                "limits.memory_budget_bytes",
                "at least 1 MiB",
            ),
            (
                self.named_limits.iter().all(|(_, max)| (1..=VALUE_MAX).contains(max)),
                "a value of set_limit",
                "1 to 10,000,000",
            ),
            (limits.one_way_window > 0, "limits.one_way_window", "at least 1"),
            (
                self.retry_share.is_finite() && (0.0..=1000.0).contains(&self.retry_share),
                "retry_share",
                "0 to 1000",
            ),
            (self.retries_per_second <= 1_000_000, "retries_per_second", "at most 1,000,000"),
            (self.kept_traces_per_second <= 1_000_000, "kept_traces_per_second", "at most 1,000,000"),
            (self.shards <= SHARDS_MAX, "shards", "at most 64"),
            (!self.seed_interval.is_zero(), "seed_interval", "more than 0"),
            (
                !self.redial.0.is_zero() && self.redial.0 <= self.redial.1,
                "redial",
                "more than 0, with the first value at most the second",
            ),
        ];
        let violated = checks.into_iter().find(|(is_valid, ..)| !is_valid);
        violated.map_or(Ok(()), |(_, setting, allowed)| Err(ConfigError { setting, allowed }))
    }

    /// Sets a limit for the whole node, as `--limit NAME=N` does. It overrides a listener's own value, but not
    /// [`Server::queue`](crate::Server::queue).
    pub fn set_limit(&mut self, limit: Limit, max: usize) {
        self.named_limits.push((limit, max));
        match limit {
            Limit::ChannelCalls => self.limits.calls_per_channel = max,
            Limit::MemoryMib => self.limits.memory_budget_bytes = Some(max.saturating_mul(1 << 20)),
            Limit::SessionChannels => self.quic.channels_max = channel_count(max),
            Limit::SessionStreams => {
                let needed = channel_count(max.saturating_add(CALL_CHANNELS));
                self.quic.channels_max = self.quic.channels_max.max(needed);
            }
            _ => {}
        }
    }

    /// The settings of the named limits, after those that follow from `quic.channels_max`.
    pub(crate) fn limit_settings(&self) -> Vec<(Limit, usize)> {
        let channels = self.quic.channels_max as usize;
        let streams = channels.saturating_sub(CALL_CHANNELS).max(Limit::SessionStreams.default_max());
        [&[(Limit::SessionChannels, channels), (Limit::SessionStreams, streams)], &self.named_limits[..]]
            .concat()
    }

    /// The preset for simulations, and for nodes on one idle host. A peer that is silent for a second loses its
    /// sessions, so a pause of a process looks like a crash.
    #[must_use]
    pub fn local() -> Self {
        Self::with(QuicConfig::local(), qmesh_discovery::Config::local(), Duration::from_secs(2))
    }

    /// The preset for nodes on one host or in one data centre. This is the default.
    #[must_use]
    pub fn lan() -> Self {
        Self::with(QuicConfig::lan(), qmesh_discovery::Config::lan(), Duration::from_secs(5))
    }

    /// The preset for geographically distant nodes.
    #[must_use]
    pub fn wan() -> Self {
        Self::with(QuicConfig::wan(), qmesh_discovery::Config::wan(), Duration::from_secs(15))
    }

    /// The settings of sessions over byte streams.
    pub(crate) fn streams(&self) -> StreamConfig {
        #[cfg_attr(
            not(feature = "websocket"),
            expect(unused_mut, reason = "only WebSocket has more settings")
        )]
        let mut streams = StreamConfig::from(&self.quic);
        #[cfg(feature = "websocket")]
        streams.web.clone_from(&self.web);
        streams
    }

    fn with(mut quic: QuicConfig, gossip: qmesh_discovery::Config, seed_interval: Duration) -> Self {
        quic.channels_max = channel_count(Limit::SessionChannels.default_max());
        Self {
            quic,
            #[cfg(feature = "websocket")]
            web: WebConfig::default(),
            gossip,
            limits: Limits::default(),
            shards: 0,
            call_timeout: CALL_TIMEOUT,
            drain_timeout: Duration::from_secs(25),
            stream_grace: None,
            seed_interval,
            redial: (Duration::from_millis(50), Duration::from_secs(2)),
            call_hops: HOPS,
            call_retries: RETRIES,
            retry_share: 0.2,
            retries_per_second: 10,
            tap_payloads: false,
            invitations: true,
            relay: false,
            kept_traces_per_second: 50,
            slow_call: Duration::from_millis(100),
            trace_causes: None,
            named_limits: Vec::new(),
        }
    }
}

// === impl Config, Limits ===

impl Default for Config {
    fn default() -> Self {
        Self::lan()
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes_max: 4 << 20,
            calls_per_channel: Limit::ChannelCalls.default_max(),
            one_way_window: 8192,
            metadata_bytes_max: 8 << 10,
            large_frames_bytes_max: 64 << 20,
            unread_answers_bytes_max: 64 << 20,
            pace_streams: true,
            handshakes: 64,
            relayed_sessions: 1024,
            openings: 64,
            opening_timeout: Duration::from_secs(5),
            memory_budget_bytes: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_to_a_killed_node_has_time_for_a_retry() {
        for preset in [Config::local(), Config::lan()] {
            let QuicConfig { idle_timeout, keep_alive, .. } = preset.quic;
            assert!(idle_timeout + 2 * keep_alive < preset.call_timeout, "{:?}", preset.quic);
        }
    }
}
