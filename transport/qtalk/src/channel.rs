//! A channel of a session, and its two halves.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

// `seam` dispatches each operation to the session's multiplexer: qtalk's qmux, or QUIC.
use crate::{ChannelError, seam};

/// A bidirectional byte stream within a [`Session`](crate::Session) of [qtalk's qmux](crate::qmux).
///
/// A channel has the methods of both halves, and implements [`AsyncRead`] and [`AsyncWrite`]. Dropping it
/// sends the queued data, then EOF, then CLOSE. A channel keeps its session open.
#[derive(Debug)]
pub struct Channel {
    reader: ChannelReader,
    writer: ChannelWriter,
}

/// The read half of a [`Channel`]. After it is dropped, incoming data is discarded.
#[derive(Debug)]
pub struct ChannelReader {
    half: seam::Reader,
}

/// The write half of a [`Channel`]. Dropping it sends the queued data, then EOF.
///
/// Its [`AsyncWrite`] implementation accepts only as many bytes as the peer's window allows. Dropping it
/// without `flush` therefore loses nothing, however slowly the peer reads.
#[derive(Debug)]
pub struct ChannelWriter {
    half: seam::Writer,
}

// === impl Channel ===

impl Channel {
    pub(crate) const fn new(reader: seam::Reader, writer: seam::Writer) -> Self {
        Self { reader: ChannelReader { half: reader }, writer: ChannelWriter { half: writer } }
    }

    /// Splits the channel into its read and write halves. The channel closes when both are dropped.
    pub fn split(self) -> (ChannelReader, ChannelWriter) {
        (self.reader, self.writer)
    }

    /// Closes the channel, as dropping it does.
    pub fn close(self) {}

    /// See [`ChannelReader::read`].
    ///
    /// # Errors
    /// The session ended before the channel did.
    pub async fn read(&mut self) -> Result<Option<Bytes>, ChannelError> {
        self.reader.read().await
    }

    /// See [`ChannelReader::poll_read_chunk`].
    pub fn poll_read_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, ChannelError>> {
        self.reader.poll_read_chunk(cx)
    }

    /// See [`ChannelWriter::write`].
    ///
    /// # Errors
    /// The channel is closed for writing, or the session has ended.
    pub async fn write(&mut self, data: Bytes) -> Result<(), ChannelError> {
        self.writer.write(data).await
    }

    /// See [`ChannelWriter::close_write`].
    pub fn close_write(&mut self) {
        self.writer.close_write();
    }

    /// See [`ChannelWriter::closed`].
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.writer.closed()
    }
}

impl AsyncRead for Channel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Channel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

// === impl ChannelReader ===

impl ChannelReader {
    /// Waits for data, and returns everything buffered, which may be part of a write or several writes.
    /// Returns `None` after the peer's EOF or CLOSE.
    ///
    /// # Errors
    /// The session ended before the channel did. Data that had arrived is returned first.
    ///
    /// # Cancel safety
    /// A dropped future loses no data.
    pub async fn read(&mut self) -> Result<Option<Bytes>, ChannelError> {
        poll_fn(|cx| self.poll_read_chunk(cx)).await
    }

    /// The poll-based version of [`read`](Self::read).
    pub fn poll_read_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, ChannelError>> {
        self.half.poll_chunk(cx)
    }
}

impl AsyncRead for ChannelReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.half.poll_read(cx, buffer).map_err(io::Error::from)
    }
}

// === impl ChannelWriter ===

impl ChannelWriter {
    /// Waits for flow control credit, and queues `data` for sending. The data is sent as one DATA message if
    /// it fits the peer's packet size and initial window.
    ///
    /// # Errors
    /// The channel is closed for writing, or the session has ended.
    ///
    /// # Cancel safety
    /// Writes are never interleaved. If the future is dropped, its data is either sent in full before the
    /// next write, or not at all. If the writer is dropped too, the remainder is discarded so that the peer
    /// sees EOF promptly. The protocol cannot abort a channel, so the peer may then read truncated data
    /// followed by a normal EOF.
    pub async fn write(&mut self, data: Bytes) -> Result<(), ChannelError> {
        self.half.write(data).await
    }

    /// Sends EOF after the queued data. The other direction stays open.
    pub fn close_write(&mut self) {
        self.half.close_write();
    }

    /// Returns a future that completes when the peer sends CLOSE, the session ends, or both halves are
    /// dropped. The peer's EOF does not complete it. The future does not keep the channel open.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.half.closed()
    }
}

impl AsyncWrite for ChannelWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.half.poll_write(cx, data).map_err(io::Error::from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.half.poll_flush(cx).map_err(io::Error::from)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.half.poll_flush(cx))?;
        self.close_write();
        Poll::Ready(Ok(()))
    }
}
