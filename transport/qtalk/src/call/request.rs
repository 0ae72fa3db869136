//! An outgoing call, from its header to its response.

use bytes::Bytes;

use super::{CallError, FrameError, FrameReader, FrameWriter, header::ResponseHeader};
use crate::ChannelError;

/// An outgoing call whose header has been sent. The responder expects at least one argument frame. Dropping
/// it cancels the call.
#[derive(Debug)]
pub struct Request {
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
}

/// A successful response. Dropping it closes the channel.
#[derive(Debug)]
pub struct Reply {
    /// The first value, not decoded.
    pub value: Bytes,
    /// Whether the responder set `Continue`, which keeps the channel open for frames or raw bytes.
    pub continues: bool,
    /// Receives the remaining values of the response and, after `Continue`, the stream.
    pub reader: FrameReader,
    /// Writes the outgoing half of the stream after `Continue`.
    pub writer: FrameWriter,
}

impl Request {
    /// Sends an argument frame. This succeeds even if the responder has closed the channel, because it may
    /// have responded without reading. [`reply`](Self::reply) returns the outcome.
    ///
    /// # Errors
    ///
    /// [`CallError::Unknown`]: the session has ended, this direction is closed, or the value has 4 GiB or more.
    pub async fn send(&mut self, arguments: Bytes) -> Result<(), CallError> {
        match self.writer.send(arguments).await {
            Ok(()) | Err(FrameError::Channel(ChannelError::Closed)) => Ok(()),
            Err(why) => Err(CallError::Unknown(why)),
        }
    }

    /// Signals that no more arguments follow.
    pub fn close_write(&mut self) {
        self.writer.close_write();
    }

    /// Waits for the response and its first value.
    ///
    /// # Errors
    ///
    /// [`CallError::Remote`] or [`CallError::Unknown`].
    pub async fn reply(self) -> Result<Reply, CallError> {
        let Self { mut reader, writer } = self;
        let header = reader.require("the response", usize::MAX).await.map_err(CallError::Unknown)?;
        let header = reader.codec().decode(&header).map_err(|why| CallError::Unknown(why.into()))?;
        let ResponseHeader { error, continues } = header;
        if let Some(text) = error {
            return Err(CallError::Remote(text));
        }
        let value =
            reader.require("the value of the response", usize::MAX).await.map_err(CallError::Unknown)?;
        Ok(Reply { value, continues: continues == Some(true), reader, writer })
    }

    /// Sends the only argument frame, and waits for the response.
    pub(super) async fn finish(mut self, frame: Bytes) -> Result<Reply, CallError> {
        // Read the response even if the write fails, because a response may have arrived before the session
        // ended. If no response arrived, the reader reports the error.
        if let Err(why) = self.writer.write_raw(frame).await {
            tracing::trace!(%why, "the arguments of a call were not sent");
        }
        self.reply().await
    }
}
