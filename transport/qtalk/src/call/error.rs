//! Why a call or a frame fails.

use std::time::Duration;

use crate::{ChannelError, CodecError, SessionError};

/// What a handler fails with. If the call has no answer yet, the caller gets the text of this error.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// Why a call has no value, and whether its function ran.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The other side has not heard of the call. A retry is safe.
    #[error("not sent: {0}")]
    NotSent(FrameError),
    /// The other side answered with this error.
    #[error("remote: {0}")]
    Remote(String),
    /// The call was sent, and no readable answer came. The function may have run.
    #[error("outcome unknown: {0}")]
    Unknown(FrameError),
}

/// Why a frame cannot be sent or received.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// No channel could be opened.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The channel or its session has ended.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// A value cannot be written or read.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The frame is longer than the limit. No memory was taken for it, and the frames behind it cannot be read.
    #[error("a frame of {bytes} bytes is longer than the limit of {limit}: send large data as a stream")]
    TooLong {
        /// The length of the frame.
        bytes: usize,
        /// The longest frame that is taken here.
        limit: usize,
    },
    /// Other frames hold the memory that this frame needs.
    #[error("other calls hold the {limit} bytes that there are for frames: send fewer large frames at once")]
    NoRoom {
        /// The size of the room that is full.
        limit: usize,
    },
    /// The channel ended within a frame.
    #[error("the channel ended in the middle of a frame")]
    Cut,
    /// The channel ended before this part of a call.
    #[error("the channel ended before {0}")]
    Missing(&'static str),
    /// The other side took too long to send a call, or to make room for an answer.
    #[error("the other side has stalled for {0:?}")]
    Stalled(Duration),
    /// The other side ended its stream with this error, by [`FrameWriter::fail`](super::FrameWriter::fail).
    #[error("remote: {0}")]
    Failed(String),
}
