//! A channel of a session, and its two halves.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{ChannelError, seam};

/// A byte stream in both directions, within a [`Session`](crate::Session) of
/// [qtalk's qmux](crate::qmux).
///
/// A channel has the methods of its two halves, and it is [`AsyncRead`] and [`AsyncWrite`]. Dropping
/// it sends the queued data, then EOF, then CLOSE. A channel keeps its session open.
#[derive(Debug)]
pub struct Channel {
    reader: ChannelReader,
    writer: ChannelWriter,
}

/// The half of a [`Channel`] that reads. After it is dropped, the peer's data is thrown away.
#[derive(Debug)]
pub struct ChannelReader {
    half: seam::Reader,
}

/// The half of a [`Channel`] that writes. Dropping it sends the queued data, then EOF.
///
/// As [`AsyncWrite`], it takes only the bytes for which the peer has given window. So a drop without
/// `flush` loses nothing, however slowly the peer reads.
#[derive(Debug)]
pub struct ChannelWriter {
    half: seam::Writer,
}

// === impl Channel ===

impl Channel {
    pub(crate) const fn new(reader: seam::Reader, writer: seam::Writer) -> Self {
        Self { reader: ChannelReader { half: reader }, writer: ChannelWriter { half: writer } }
    }

    /// Separates the two directions. The channel closes when both halves are dropped.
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
    /// Waits for data, and returns all that has arrived: a part of a write of the peer, or several
    /// writes. Returns `None` after the peer's EOF or CLOSE.
    ///
    /// # Errors
    /// The session ended before the channel did. Data that had arrived is returned first.
    ///
    /// # Cancel safety
    /// A dropped future loses no data.
    pub async fn read(&mut self) -> Result<Option<Bytes>, ChannelError> {
        poll_fn(|cx| self.poll_read_chunk(cx)).await
    }

    /// Does what [`read`](Self::read) does, for a future that is written by hand.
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
    /// Waits for window, and queues `data` for the byte stream. The data becomes one DATA message
    /// if it fits the peer's packet size and first window.
    ///
    /// # Errors
    /// The channel is closed for writing, or the session has ended.
    ///
    /// # Cancel safety
    /// Writes never mix. The data of a dropped future is sent completely before the next write, or
    /// not at all. If the writer is dropped too, the rest of that data is thrown away, so that the
    /// peer hears of the end without delay. The protocol cannot abort a channel, so the peer may
    /// then read a part of that data and a normal EOF.
    pub async fn write(&mut self, data: Bytes) -> Result<(), ChannelError> {
        self.half.write(data).await
    }

    /// Sends EOF after the queued data. The other direction goes on.
    pub fn close_write(&mut self) {
        self.half.close_write();
    }

    /// Returns a future that waits for the peer's CLOSE, for the end of the session, or for the drop
    /// of both halves. The peer's EOF does not end the wait. The future does not keep the channel open.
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
