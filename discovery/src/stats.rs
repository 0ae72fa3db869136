//! The counters of gossip.

use std::{collections::BTreeMap, fmt, time::Duration};

/// Gossip statistics since the node started. All counters are monotonic; the digest fields and `heard_ago`
/// are gauges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GossipStats {
    /// Messages passed to the transport (`Carrier`) for sending.
    pub messages_out: u64,
    /// Bytes passed to the transport for sending.
    pub bytes_out: u64,
    /// Messages received.
    pub messages_in: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// The time since the last message was received; `None` if there was none.
    pub heard_ago: Option<Duration>,
    /// Messages dropped because the gossip loop was busy.
    pub inbox_full: u64,
    /// Rejections by reason. Reasons that never occurred are absent.
    pub rejected: BTreeMap<Rejection, u64>,
    /// How often another node reported a node whose signed record had not arrived yet. This is common for a
    /// moment when a node joins.
    pub unproven: u64,
    /// How often our own heartbeat had to be raised above a higher one that others reported for us.
    pub heartbeats_overtaken: u64,
    /// How often a node became suspected because this node or another one lost a session with it.
    pub suspicions: u64,
    /// The number of roll calls, in which all nodes prove that they are alive.
    pub roll_calls: u64,
    /// The number of nodes that gossip tracks. A restarted node counts once for each generation (start of its
    /// gossip) that is still tracked. Limited by [`Config::nodes_max`](crate::Config::nodes_max).
    pub digest_nodes: usize,
    /// The size in bytes of our digest (the list of all nodes). Every message of a gossip exchange contains a
    /// digest, except the last message.
    pub digest_bytes: usize,
}

impl GossipStats {
    /// Returns the number of rejections for `reason`.
    #[must_use]
    pub fn rejections(&self, reason: Rejection) -> u64 {
        self.rejected.get(&reason).copied().unwrap_or(0)
    }
}

/// The reason that a message, or a part of it, was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Rejection {
    /// The message is longer than any message of the protocol.
    Oversize,
    /// The message cannot be decoded.
    Malformed,
    /// The message is larger after decompression than any valid message.
    Bomb,
    /// The message comes from another mesh, or claims that we belong to another one.
    OtherMesh,
    /// The name of a node does not have the form that this mesh uses.
    Identity,
    /// Another node sent an update about this node that this node did not sign.
    AboutUs,
    /// An entry (a key-value pair in a node's gossip state) is marked as deleted. Nodes of this mesh never
    /// delete entries.
    Tombstone,
    /// An entry has a limited lifetime. Entries of this mesh never expire.
    TimeToLive,
    /// The message claims that deleted entries were garbage-collected. Nodes of this mesh never delete
    /// entries.
    Collected,
    /// An entry has a key that this mesh does not use.
    ForeignKey,
    /// The version or generation differs from the one that the owner signed.
    Version,
    /// The record is not signed by its owner, or its owner is not a member.
    Unverified,
    /// The heartbeat counter is higher than the node can have reached since its gossip started.
    Heartbeat,
    /// The mesh has reached its limit of nodes, or one node has too many earlier generations.
    Full,
}

impl Rejection {
    /// All reasons.
    pub const ALL: [Self; Self::Full as usize + 1] = [
        Self::Oversize,
        Self::Malformed,
        Self::Bomb,
        Self::OtherMesh,
        Self::Identity,
        Self::AboutUs,
        Self::Tombstone,
        Self::TimeToLive,
        Self::Collected,
        Self::ForeignKey,
        Self::Version,
        Self::Unverified,
        Self::Heartbeat,
        Self::Full,
    ];
}

// === impl Rejection ===

/// These strings are also the labels of a metric and the reasons in an event, so they must not change.
impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Oversize => "oversize message",
            Self::Malformed => "malformed message",
            Self::Bomb => "message inflates beyond the limit",
            Self::OtherMesh => "message of another mesh",
            Self::Identity => "no name of a node",
            Self::AboutUs => "news about ourselves",
            Self::Tombstone => "tombstone",
            Self::TimeToLive => "entry with a time to live",
            Self::Collected => "collected version",
            Self::ForeignKey => "foreign key",
            Self::Version => "version is not the signed one",
            Self::Unverified => "record does not verify",
            Self::Heartbeat => "heartbeat beyond the node's age",
            Self::Full => "no room for another node",
        })
    }
}
