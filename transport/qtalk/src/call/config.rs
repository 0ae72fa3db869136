//! The settings of the calls on one session.

use std::time::Duration;

use super::{Dialect, Room};
use crate::Codec;

/// How a [`Peer`](super::Peer) speaks, and how much it takes from the other side.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerConfig {
    /// The codec of all frames. Default: JSON.
    pub codec: Codec,
    /// The dialect of our calls. Default: `None`, which is the dialect of the other side's latest call, and
    /// [`Dialect::Selector`] before its first call. An answer always has the dialect of its call.
    pub dialect: Option<Dialect>,
    /// The longest frame that is received. Default: 16 MiB.
    pub frame_bytes_max: usize,
    /// How many bytes the unfinished frames and the arguments of running handlers may hold together. A frame that
    /// came in several parts counts until its reader reads on or is dropped. A frame that finds no room fails its
    /// call. Default: 64 MiB.
    pub held_bytes_max: usize,
    /// A second bound on those bytes, for all peers that are given this room. Small frames do not count in it, so
    /// they pass when others have filled it. Default: none.
    pub shared_room: Option<Room>,
    /// How many bytes the peer may hold although others have filled the shared room. Default: 0.
    pub reserved_bytes: usize,
    /// How many handlers run at once. A further call fails before its handler runs. Default: 1024.
    pub calls_max: usize,
    /// How long a caller may take to send the header and the first frame of arguments. Default: 30 s.
    pub request_timeout: Duration,
    /// How long a caller may take to make room for an answer. Frames after `Continue` have no timeout.
    /// Default: 30 s.
    pub answer_timeout: Duration,
}

impl PeerConfig {
    /// The default settings with this codec.
    pub fn new(codec: Codec) -> Self {
        Self { codec, ..Self::default() }
    }
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self {
            codec: Codec::Json,
            dialect: None,
            frame_bytes_max: 16 << 20,
            held_bytes_max: 64 << 20,
            shared_room: None,
            reserved_bytes: 0,
            calls_max: 1024,
            request_timeout: Duration::from_secs(30),
            answer_timeout: Duration::from_secs(30),
        }
    }
}
