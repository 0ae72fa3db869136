//! The half of a call's channel that sends frames or raw bytes.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use serde::Serialize;
use tokio::io::AsyncWrite;

use super::{FrameError, frame};
use crate::{ChannelWriter, Codec};

/// Sends the frames of a call. After a response that sets `Continue`, which keeps the channel open, it can
/// also write raw bytes, including through [`AsyncWrite`].
///
/// Dropping it closes this direction. The channel closes once the [`FrameReader`](super::FrameReader) is
/// dropped too. If a send is cancelled, its frame is still sent in full before the next one.
#[derive(Debug)]
pub struct FrameWriter {
    channel: ChannelWriter,
    codec: Codec,
}

// === impl FrameWriter ===

impl FrameWriter {
    pub(super) fn new(channel: ChannelWriter, codec: Codec) -> Self {
        Self { channel, codec }
    }

    /// Sends an already encoded value without validating it.
    ///
    /// # Errors
    ///
    /// This direction, the channel or the session is closed, or the value is 4 GiB or larger.
    pub async fn send(&mut self, value: Bytes) -> Result<(), FrameError> {
        let frame = frame::from_encoded(self.codec, &value)?;
        drop(value);
        self.write_raw(frame).await
    }

    /// Encodes a value, and sends it.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send), or the value cannot be encoded.
    pub async fn send_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), FrameError> {
        self.write_raw(frame::from_value(self.codec, value)?).await
    }

    /// Ends a stream of frames with an error, and closes this direction.
    ///
    /// This is an extension of qtalk: the frame is the byte `0x1c` followed by the message. A
    /// [`FrameReader`](super::FrameReader) returns [`FrameError::Failed`], and other implementations fail to
    /// decode the frame.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send).
    pub async fn fail(&mut self, text: &str) -> Result<(), FrameError> {
        self.write_raw(frame::from_failure(text)?).await?;
        self.close_write();
        Ok(())
    }

    /// Writes bytes without a frame.
    ///
    /// # Errors
    ///
    /// This direction, the channel or the session is closed.
    pub async fn write_raw(&mut self, bytes: Bytes) -> Result<(), FrameError> {
        Ok(self.channel.write(bytes).await?)
    }

    /// Closes this direction. The other direction stays open.
    pub fn close_write(&mut self) {
        self.channel.close_write();
    }

    /// Waits until the other side has closed the channel, or the session has ended.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.channel.closed()
    }

    /// Writes the frames of a response. Each frame is a separate message, as the JavaScript implementation
    /// requires.
    pub(super) async fn write_response(
        &mut self,
        frames: impl IntoIterator<Item = Bytes>,
        timeout: Duration,
    ) -> Result<(), FrameError> {
        let write_all = async {
            for frame in frames {
                self.write_raw(frame).await?;
            }
            Ok(())
        };
        tokio::time::timeout(timeout, write_all).await.or(Err(FrameError::Stalled(timeout)))?
    }
}

impl AsyncWrite for FrameWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.channel).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.channel).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.channel).poll_shutdown(cx)
    }
}
