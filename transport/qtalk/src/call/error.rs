//! Errors of calls and frames.

use std::time::Duration;

use crate::{ChannelError, CodecError, SessionError};

/// An error returned by a handler. If no response has been sent yet, the caller receives its message.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// A failed call. The variant indicates whether the function may have run.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The call was not sent. It is safe to retry.
    #[error("not sent: {0}")]
    NotSent(FrameError),
    /// The remote side responded with this error.
    #[error("remote: {0}")]
    Remote(String),
    /// The call was sent, but no readable response arrived. The function may have run.
    #[error("outcome unknown: {0}")]
    Unknown(FrameError),
}

/// An error sending or receiving a frame.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// No channel could be opened.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The channel or its session has ended.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// A value could not be encoded or decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The frame exceeds the size limit. No memory was allocated for it, and subsequent frames cannot be
    /// read.
    #[error("a frame of {bytes} bytes is longer than the limit of {limit}: send large data as a stream")]
    TooLong {
        /// The length of the frame.
        bytes: usize,
        /// The maximum frame size.
        limit: usize,
    },
    /// The memory budget for frames is exhausted.
    #[error("other calls are using the frame budget of {limit} bytes: send fewer large frames at once")]
    NoRoom {
        /// The size of the exhausted budget.
        limit: usize,
    },
    /// The channel ended within a frame.
    #[error("the channel ended in the middle of a frame")]
    Cut,
    /// The channel ended before the named part of a call arrived.
    #[error("the channel ended before {0}")]
    Missing(&'static str),
    /// The remote side took too long to send a call or to read a response.
    #[error("the other side has stalled for {0:?}")]
    Stalled(Duration),
    /// The remote side ended its stream with this error, using
    /// [`FrameWriter::fail`](super::FrameWriter::fail).
    #[error("remote: {0}")]
    Failed(String),
}
