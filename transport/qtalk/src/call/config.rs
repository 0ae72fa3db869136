//! The settings of the calls on one session.

use std::time::Duration;

use super::{Dialect, Room};
use crate::Codec;

/// Codec, dialect and limits of a [`Peer`](super::Peer).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerConfig {
    /// The codec of all frames. Default: JSON.
    pub codec: Codec,
    /// The dialect (the spelling of header keys) of outgoing calls. Default: `None`, which follows the latest
    /// incoming call, and uses [`Dialect::Selector`] until a call arrives. A response always uses the dialect
    /// of its call.
    pub dialect: Option<Dialect>,
    /// Maximum size of an incoming frame. Default: 16 MiB.
    pub frame_bytes_max: usize,
    /// Memory budget, in bytes, for partial frames and the arguments of running handlers. A frame that
    /// arrived in several parts stays charged to the budget until its reader reads again or is dropped. A
    /// frame that exceeds the budget fails its call. Default: 64 MiB.
    pub held_bytes_max: usize,
    /// A second memory budget, shared by several peers, for the bytes that `held_bytes_max` limits. Small
    /// frames are exempt, so they still pass when the shared budget is exhausted. Default: none.
    pub shared_room: Option<Room>,
    /// Bytes that this peer may hold even when the shared budget is exhausted. Default: 0.
    pub reserved_bytes: usize,
    /// A memory budget for the tasks that serve incoming channels, including idle ones. Each channel beyond
    /// the first 8 takes 4 KiB, and is closed with an error if they do not fit. Over QUIC, every channel also
    /// takes its receive window of 256 KiB. Default: none.
    pub channel_room: Option<Room>,
    /// Maximum number of concurrent handlers. Further calls fail without running. Default: 1024.
    pub calls_max: usize,
    /// Timeout for receiving the header and the first argument frame of a call. Default: 30 s.
    pub request_timeout: Duration,
    /// Timeout for writing a response to a slow caller. It does not apply to the frames of a stream, which
    /// follow a response that sets `Continue`. Default: 30 s.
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
            channel_room: None,
            calls_max: 1024,
            request_timeout: Duration::from_secs(30),
            answer_timeout: Duration::from_secs(30),
        }
    }
}
