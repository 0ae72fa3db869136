//! Every setting and every bound of a node, with unit and default.

use std::time::Duration;

#[cfg(feature = "websocket")]
use qmesh_transport::WebConfig;
use qmesh_transport::{QuicConfig, StreamConfig};
use tokio::time::Instant;

/// How deeply calls may be nested, unless configured otherwise. Part of the protocol: this value is
/// not written on the wire.
pub(crate) const HOPS: u32 = 32;
/// Retries of a whole tree of calls, unless configured otherwise. Part of the protocol, as [`HOPS`]
/// is.
pub(crate) const RETRIES: u32 = 16;

/// The settings of a node. Start from a preset and change fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The settings of QUIC.
    pub quic: QuicConfig,
    /// The settings of `ws` and `wss`: an HTTP proxy, and the certificates of the web.
    #[cfg(feature = "websocket")]
    pub web: WebConfig,
    /// The settings of gossip.
    pub gossip: qmesh_discovery::Config,
    /// The limits of channels and queues.
    pub limits: Limits,
    /// The number of *shards*: threads that run the node's sessions, each with a runtime of its
    /// own. Default 0, at most 64. With 0, sessions use the runtime in which the node was started.
    ///
    /// The packets, channels and loops of a session stay on one shard. So does a service that asks
    /// for it ([`Server::on_shard`](crate::Server::on_shard)) and a task that is started there
    /// ([`Node::spawn`](crate::Node::spawn)). Messages between them wake no other thread, which
    /// makes small calls faster. If callers and services run elsewhere, calls are slower than
    /// without shards, because each call and each answer wakes another thread.
    pub shards: usize,
    /// How long a call may take, from the first to the last attempt, unless the call sets its own
    /// timeout. Default 10 s.
    pub call_timeout: Duration,
    /// How long a draining node waits for its calls, their streams and its own one-way sends.
    /// Default 25 s, below the 30 s that Kubernetes grants. Streams that are still open then are
    /// cut; their receivers learn that the node drains.
    pub drain_timeout: Duration,
    /// How often the node asks its seeds again, so that a mesh that was split becomes one again.
    /// Default 2 s (`local`), 5 s (`lan`), 15 s (`wan`).
    pub seed_interval: Duration,
    /// The pause before the node dials a lost peer again. It doubles from the first value to the
    /// second. Default 50 ms to 2 s.
    pub redial: (Duration, Duration),
    /// How deeply calls may be nested when handlers call further services. Default 32. A deeper
    /// call is *not sent*.
    pub call_hops: u32,
    /// How many retries a call and all calls made on its behalf may use together. Default 16.
    pub call_retries: u32,
    /// The number of retries allowed per call, over all calls. Default 0.2.
    pub retry_share: f32,
    /// Retries per second that are allowed in addition to that share. Default 10.
    pub retries_per_second: u32,
    /// Whether the arguments of this node's calls may be shown to command lines (`qmesh tap
    /// --payload`). Default no.
    pub tap_payloads: bool,
    /// Whether a host without a certificate may ask this node for one, with a token of `qmesh ca
    /// invite`. Default yes. It gets one answer and no session. Without this, the node's port admits
    /// certificates alone.
    pub invitations: bool,
    /// Whether the node carries the sessions of members that have no direct path to each other. Default no.
    /// It cannot read them. Cost: their traffic, in and out.
    pub relay: bool,
    /// How many traces per second the node keeps of those that begin here, for
    /// [`ControlClient::traces`](crate::ControlClient::traces) and `qmesh trace`. Default 50. 0
    /// keeps nothing.
    ///
    /// The node also keeps its own spans of traces that other nodes keep or that OpenTelemetry
    /// samples, and one span for each failed call. Spans are kept in memory: at most 4096 spans of
    /// recent traces, and as many of traces that were slow, failed or made by a command line. A
    /// span has at most 2 KiB.
    pub kept_traces_per_second: u32,
    /// Traces with a call that took at least this long are kept like failed ones: until 4096 newer
    /// spans of such traces have come. Default 100 ms.
    pub slow_call: Duration,
}

/// The limits of channels and queues.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The largest arguments or answer of a call, in bytes. Default 4 MiB. Larger ones are refused
    /// before they are sent.
    pub message_bytes_max: usize,
    /// How many calls of one caller may be unanswered on one channel. Default 4096.
    pub calls_per_channel: usize,
    /// How many one-way sends of one caller may be unacknowledged on one channel. Default 8192.
    pub one_way_window: u64,
    /// The largest metadata of a call in bytes, keys and values together. Default 8 KiB. Larger
    /// metadata is refused before it is sent.
    pub metadata_bytes_max: usize,
    /// How many bytes of large frames (more than 4 KiB) one peer may occupy while they arrive, or
    /// while their calls wait for a place in a queue. The limit holds for all channels that the
    /// peer has opened together, and separately for the peer's answers. Default 64 MiB, and at
    /// least one frame. 32 further frames wait; beyond that the channel ends.
    pub large_frames_bytes_max: usize,
    /// How many bytes of answers one peer may leave unread, on all channels of its session. Default
    /// 64 MiB, and at least two answers of the largest size. If there is no room for another answer
    /// of the largest size, the node accepts no further call of that peer, and its queued calls are
    /// *not executed*. An answer that finds no room is dropped, and its call is *unknown*.
    pub unread_answers_bytes_max: usize,
    /// Whether streams give way to frequent calls on the same session. Default yes: while calls come at
    /// least every 10 ms on a path of less than 2 ms, the streams that this node sends keep few bytes under
    /// way. Calls then take about half as long again as without streams, instead of ten times as long, and
    /// the streams move less.
    pub pace_streams: bool,
    /// How many handshakes may be under way at a time. Default 64. Further ones wait.
    pub handshakes: usize,
    /// How many sessions a [relay](Config::relay) carries. Default 1024. Further ones are refused.
    pub relayed_sessions: usize,
    /// How many channels of one peer may wait for their first frame at a time. Default 64. Further
    /// ones wait.
    pub openings: usize,
    /// How long a peer may take to send the first frame of a session or channel. Default 5 s.
    pub opening_timeout: Duration,
}

/// The maximum number of shards. `validate` rejects more.
const SHARDS_MAX: usize = 64;
/// Maximum timeout of a call, including timeouts received from peers. Longer ones are clamped.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The deadline of a call that begins now.
#[inline]
pub(crate) fn deadline_after(now: Instant, timeout: Duration) -> Instant {
    now + timeout.min(TIMEOUT_MAX)
}

/// A setting that is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} is out of range: {allowed}")]
pub struct ConfigError {
    setting: &'static str,
    allowed: &'static str,
}

impl Config {
    /// Checks the settings. [`NodeBuilder::start`](crate::NodeBuilder::start) calls it.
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
            (!self.redial.0.is_zero() && self.redial.0 <= self.redial.1, "redial", "more than 0, and rising"),
        ];
        let wrong = checks.into_iter().find(|(fits, ..)| !fits);
        wrong.map_or(Ok(()), |(_, setting, allowed)| Err(ConfigError { setting, allowed }))
    }

    /// For nodes on one host, and for tests. A killed peer is detected after little more than a
    /// second.
    #[must_use]
    pub fn local() -> Self {
        Self::with(QuicConfig::local(), qmesh_discovery::Config::local(), Duration::from_secs(2))
    }

    /// For nodes in one data centre. The default.
    #[must_use]
    pub fn lan() -> Self {
        Self::with(QuicConfig::lan(), qmesh_discovery::Config::lan(), Duration::from_secs(5))
    }

    /// For nodes far apart.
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

    fn with(quic: QuicConfig, gossip: qmesh_discovery::Config, seed_interval: Duration) -> Self {
        Self {
            quic,
            #[cfg(feature = "websocket")]
            web: WebConfig::default(),
            gossip,
            limits: Limits::default(),
            shards: 0,
            call_timeout: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(25),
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
            calls_per_channel: 4096,
            one_way_window: 8192,
            metadata_bytes_max: 8 << 10,
            large_frames_bytes_max: 64 << 20,
            unread_answers_bytes_max: 64 << 20,
            pace_streams: true,
            handshakes: 64,
            relayed_sessions: 1024,
            openings: 64,
            opening_timeout: Duration::from_secs(5),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_a_kill_cuts_has_time_to_be_repeated() {
        for preset in [Config::local(), Config::lan()] {
            let QuicConfig { idle_timeout, keep_alive, .. } = preset.quic;
            assert!(idle_timeout + 2 * keep_alive < preset.call_timeout, "{:?}", preset.quic);
        }
    }
}
