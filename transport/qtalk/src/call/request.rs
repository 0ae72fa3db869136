//! A call that we make, from its header to its answer.

use bytes::Bytes;

use super::{CallError, FrameError, FrameReader, FrameWriter, header::AnswerHeader};
use crate::ChannelError;

/// A call whose header is sent. The other side expects at least one frame of arguments. Dropping it cancels the call.
#[derive(Debug)]
pub struct Request {
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
}

/// An answer that is no error. Dropping it closes the channel.
#[derive(Debug)]
pub struct Reply {
    /// The first value, not decoded.
    pub value: Bytes,
    /// Whether the responder said `Continue`, and keeps the channel open for frames or raw bytes.
    pub continues: bool,
    /// Receives the other values of the answer, and after `Continue` the stream.
    pub reader: FrameReader,
    /// Sends our direction of the stream after `Continue`.
    pub writer: FrameWriter,
}

impl Request {
    /// Sends a frame of arguments. It is no error if the responder has closed the channel already: the responder
    /// may have answered without reading, and [`reply`](Self::reply) tells.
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

    /// Tells the responder that no more arguments come.
    pub fn close_write(&mut self) {
        self.writer.close_write();
    }

    /// Waits for the answer and its first value.
    ///
    /// # Errors
    ///
    /// [`CallError::Remote`] or [`CallError::Unknown`].
    pub async fn reply(self) -> Result<Reply, CallError> {
        let Self { mut reader, writer } = self;
        let header = reader.require("the answer", usize::MAX).await.map_err(CallError::Unknown)?;
        let header = reader.codec().decode(&header).map_err(|why| CallError::Unknown(why.into()))?;
        let AnswerHeader { error, continues } = header;
        if let Some(text) = error {
            return Err(CallError::Remote(text));
        }
        let value =
            reader.require("the value of the answer", usize::MAX).await.map_err(CallError::Unknown)?;
        Ok(Reply { value, continues: continues == Some(true), reader, writer })
    }

    /// Sends the only frame of arguments, and waits for the answer.
    pub(super) async fn finish(mut self, frame: Bytes) -> Result<Reply, CallError> {
        // An answer that came before the session ended can still be read, and otherwise the reader has the error.
        if let Err(why) = self.writer.write_raw(frame).await {
            tracing::trace!(%why, "the arguments of a call were not sent");
        }
        self.reply().await
    }
}
