//! Gossip settings: intervals, failure detection and limits. chitchat, which is named throughout, is the
//! third-party gossip crate.

use std::time::Duration;

/// The size in bytes of one node's entry in a digest (chitchat's list of all nodes): 2 for the empty name, 8
/// for the generation, 19 for the address, and 24 for the heartbeat and the versions.
pub(crate) const DIGEST_ENTRY_BYTES: usize = 53;

/// Maximum size of a chitchat message in bytes. chitchat fills 65,507 bytes, not counting its header and end
/// marker. Larger messages are dropped and counted.
pub(crate) const MESSAGE_BYTES_MAX: usize = 65_510;

/// Maximum records per message that may fail verification before the rest of the message is dropped.
/// Otherwise a peer could exhaust our CPU with signature checks.
pub(crate) const FAILURES_PER_MESSAGE_MAX: usize = 16;

/// Maximum nodes in a digest. With this many, a message still has space for the largest record.
pub(crate) const NODES_MAX: usize = 1_100;

// Check that a full digest and the largest record fit into one message. A record is base64 text (4/3 of its
// bytes). The extra 512 bytes cover the node's name, the key and a block header.
const _: () = assert!(
    NODES_MAX * DIGEST_ENTRY_BYTES
        + (crate::RECORD_BYTES_MAX + crate::record::SUCCESSION_BYTES_MAX).div_ceil(3) * 4
        + 512
        <= MESSAGE_BYTES_MAX,
    "a full digest leaves room for the largest record"
);

/// The timing and the limits of gossip.
///
/// Each node probes one other node in every second interval. A missing response starts a roll
/// call, which every node must answer within `silence_min`. A silent node is therefore declared dead after
/// about `silence_min + 3.5 * interval`, or `interval * phi_threshold` if that is longer. An idle node sends
/// at most about `240 / interval` bytes per second. From 50 to 90 nodes, short timeouts grow by up to 2.5
/// times, but not beyond the values of [`lan`](Self::lan).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// The time between two rounds of gossip. Default 200 ms. Halving the interval doubles the traffic.
    pub interval: Duration,
    /// The failure detector's threshold: how long a node may be silent before it is declared dead, in
    /// multiples of `interval`. Default 7. A lower value causes false positives, and a
    /// higher value delays detection.
    pub phi_threshold: f64,
    /// The minimum silence before a node is declared dead, regardless of `interval`. Default 1.2 s, because
    /// busy machines pause.
    pub silence_min: Duration,
    /// Has no effect. The manual of 0.1.4 lists it, so programs may set it.
    #[doc(hidden)]
    pub window: usize,
    /// Has no effect, like `window`.
    #[doc(hidden)]
    pub gap_max: Duration,
    /// How long a dead node is tracked and occasionally sent gossip. Default 5 min. Dead nodes and earlier
    /// generations of a node (one per start of its gossip) count towards [`nodes_max`](Self::nodes_max) for
    /// this long, unless they are evicted for a new node.
    pub dead_grace: Duration,
    /// Maximum nodes in the mesh. Near the limit, dead nodes and earlier generations are evicted for new
    /// nodes. If there are none, a node beyond it is rejected and counted. The default and maximum is 1,100,
    /// because a larger digest leaves no space for a record in a message.
    pub nodes_max: usize,
    /// Maximum received messages queued for the gossip loop. Further messages are dropped and counted.
    /// Default 256. Each has at most 64 KiB as received and 1 MiB after decompression.
    pub inbox_messages_max: usize,
}

/// An invalid setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("gossip setting `{setting}`: {problem}")]
pub struct ConfigError {
    /// The name of the setting.
    pub setting: &'static str,
    /// What is wrong with the setting.
    pub problem: &'static str,
}

impl Config {
    /// The preset for one host or one rack. Up to 50 nodes, a death is detected in about two seconds.
    #[must_use]
    pub const fn local() -> Self {
        Self {
            interval: Duration::from_millis(200),
            phi_threshold: 7.0,
            silence_min: Duration::from_millis(1200),
            window: 100,
            gap_max: Duration::from_secs(10),
            dead_grace: Duration::from_mins(5),
            nodes_max: NODES_MAX,
            inbox_messages_max: 256,
        }
    }

    /// The preset for one data centre: an interval of 500 ms, threshold 8, silence of at least 3 s. Dead
    /// nodes are tracked for 15 min.
    #[must_use]
    pub const fn lan() -> Self {
        Self {
            interval: Duration::from_millis(500),
            phi_threshold: 8.0,
            silence_min: Duration::from_secs(3),
            dead_grace: Duration::from_mins(15),
            ..Self::local()
        }
    }

    /// The preset for several data centres: an interval of 1 s, threshold 12, silence of at least 8 s. Dead
    /// nodes are tracked for 30 min.
    #[must_use]
    pub const fn wan() -> Self {
        Self {
            interval: Duration::from_secs(1),
            phi_threshold: 12.0,
            silence_min: Duration::from_secs(8),
            dead_grace: Duration::from_mins(30),
            ..Self::local()
        }
    }

    /// Checks that the settings are valid together.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let check = |is_valid: bool, setting, problem| {
            if is_valid { Ok(()) } else { Err(ConfigError { setting, problem }) }
        };
        check(self.interval >= Duration::from_millis(10), "interval", "must be at least 10 ms")?;
        check(
            self.phi_threshold.is_finite() && self.phi_threshold >= 2.0,
            "phi_threshold",
            "must be a finite number of at least 2",
        )?;
        check(
            self.silence_min <= self.silence() * 2,
            "silence_min",
            "must be at most 2 * interval * phi_threshold",
        )?;
        check(
            self.dead_grace >= self.silence() * 4,
            "dead_grace",
            "must be at least 4 * interval * phi_threshold",
        )?;
        check((2..=NODES_MAX).contains(&self.nodes_max), "nodes_max", "must be between 2 and 1,100")?;
        check(self.inbox_messages_max > 0, "inbox_messages_max", "must be at least 1")
    }

    /// The silence after which a node is declared dead, unless `silence_min` is longer.
    pub(crate) fn silence(&self) -> Duration {
        self.interval.mul_f64(self.phi_threshold)
    }

    /// How long other nodes may keep reporting a node that has stopped.
    pub(crate) fn stale_report_window(&self) -> Duration {
        self.silence().max(self.silence_min) * 4
    }
}

// === impl Config ===

impl Default for Config {
    fn default() -> Self {
        Self::local()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_presets_are_valid() {
        for config in [Config::local(), Config::lan(), Config::wan()] {
            assert_eq!(config.validate(), Ok(()));
        }
    }

    #[test]
    fn the_error_names_the_invalid_setting() {
        let local = Config::local;
        for (config, setting) in [
            (Config { interval: Duration::ZERO, ..local() }, "interval"),
            (Config { phi_threshold: f64::NAN, ..local() }, "phi_threshold"),
            (Config { silence_min: Duration::MAX, ..local() }, "silence_min"),
            (Config { dead_grace: Duration::from_secs(1), ..local() }, "dead_grace"),
            (Config { nodes_max: NODES_MAX + 1, ..local() }, "nodes_max"),
            (Config { inbox_messages_max: 0, ..local() }, "inbox_messages_max"),
        ] {
            assert_eq!(config.validate().unwrap_err().setting, setting);
        }
    }
}
