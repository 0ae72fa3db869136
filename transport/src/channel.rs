//! Channels (one byte stream in each direction) and their read and write errors.

use std::{
    fmt,
    task::{Context, Poll},
};

use bytes::{Bytes, BytesMut};
use futures_util::future::poll_fn;

use crate::SessionClosed;

/// One ordered, flow-controlled, bidirectional stream of bytes in a session.
#[derive(Debug)]
pub struct Channel {
    /// The channel id, unique within the session and the same on both sides.
    pub id: ChannelId,
    /// Reads what the peer writes.
    pub reader: ChannelReader,
    /// Writes what the peer reads.
    pub writer: ChannelWriter,
}

/// Identifies a channel within its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ChannelId(pub u64);

impl fmt::Display for ChannelId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The reading half of a channel. Dropping it before the end of the stream tells the peer to stop writing,
/// with [`ResetCode::DROPPED`].
pub struct ChannelReader(Box<dyn RawReader>);

/// The writing half of a channel. Dropping it before [`finish`](Self::finish) resets the stream with
/// [`ResetCode::DROPPED`], so a truncated stream never looks complete.
pub struct ChannelWriter(Box<dyn RawWriter>);

/// The transport-specific implementation behind a [`ChannelReader`].
pub trait RawReader: Send + Sync + 'static {
    /// Appends at least one byte and at most `limit` to `buffer`, or returns 0 at the end of the
    /// stream.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> Poll<Result<usize, ReadError>>;
    /// Tells the peer to stop writing. Later reads fail.
    fn stop(&mut self, code: ResetCode);
}

/// The transport-specific implementation behind a [`ChannelWriter`].
pub trait RawWriter: Send + Sync + 'static {
    /// Writes at least one byte from the front of `bytes` and advances it. Returns `Pending` while there is
    /// no send capacity.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &mut Bytes) -> Poll<Result<(), WriteError>>;
    /// Finishes the stream. The peer reads everything written so far, then the end of the stream.
    ///
    /// # Errors
    /// This side has already finished or reset the stream, or the session has closed.
    fn finish(&mut self) -> Result<(), WriteError>;
    /// Aborts the stream unless it is already finished. The peer's reads fail with `code`, and unread bytes
    /// may be lost.
    fn reset(&mut self, code: ResetCode);
    /// Ready once the peer has stopped reading, this side has finished or reset the stream, or the session
    /// has closed.
    fn poll_stopped(&mut self, cx: &mut Context<'_>) -> Poll<WriteError>;
    /// Ready once the peer has received everything written before [`finish`](Self::finish), or delivery has
    /// become impossible.
    fn poll_delivered(&mut self, cx: &mut Context<'_>) -> Poll<()>;
    /// Sets the priority. Higher priorities are sent first; the initial priority is 0.
    fn set_priority(&mut self, priority: i32);
}

impl ChannelReader {
    /// Wraps a transport's reader.
    pub fn new(raw: impl RawReader) -> Self {
        Self(Box::new(raw))
    }

    /// Appends up to `limit` received bytes to `buffer` and returns the count. Returns 0 only when the peer
    /// has finished the stream.
    ///
    /// # Errors
    /// The stream was reset, or the session closed. Bytes already read stay in `buffer`.
    ///
    /// # Panics
    /// If `limit` is 0, since a result of 0 would look like the end of the stream.
    ///
    /// # Cancel safety
    /// Cancel safe: no data is lost.
    pub async fn read(&mut self, buffer: &mut BytesMut, limit: usize) -> Result<usize, ReadError> {
        poll_fn(|cx| self.poll_read(cx, buffer, limit)).await
    }

    /// Like [`read`](Self::read), for hand-written futures.
    ///
    /// # Errors
    /// See [`read`](Self::read).
    ///
    /// # Panics
    /// See [`read`](Self::read).
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> Poll<Result<usize, ReadError>> {
        assert!(limit > 0, "a read needs a limit of at least one byte");
        self.0.poll_read(cx, buffer, limit)
    }

    /// Tells the peer to stop writing, with a code. Later reads fail.
    pub fn stop(&mut self, code: ResetCode) {
        self.0.stop(code);
    }
}

impl ChannelWriter {
    /// Wraps a transport's writer.
    pub fn new(raw: impl RawWriter) -> Self {
        Self(Box::new(raw))
    }

    /// Writes all of `bytes`, waiting for flow control if the peer reads slowly.
    ///
    /// # Errors
    /// The peer stopped reading, or the session closed. It is unknown how many bytes arrived.
    ///
    /// # Cancel safety
    /// Not cancel safe: part of `bytes` may be written.
    pub async fn write_all(&mut self, mut bytes: Bytes) -> Result<(), WriteError> {
        self.write(&mut bytes).await
    }

    /// Like [`write_all`](Self::write_all), but leaves the unwritten remainder in `bytes`.
    ///
    /// # Errors
    /// See [`write_all`](Self::write_all).
    ///
    /// # Cancel safety
    /// If cancelled, call it again with the same `bytes` to continue.
    pub async fn write(&mut self, bytes: &mut Bytes) -> Result<(), WriteError> {
        while !bytes.is_empty() {
            poll_fn(|cx| self.0.poll_write(cx, bytes)).await?;
        }
        Ok(())
    }

    /// See [`RawWriter::poll_write`].
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), WriteError>> {
        self.0.poll_write(cx, bytes)
    }

    /// Finishes the stream. The peer reads everything written so far, then the end of the stream. The other
    /// direction stays open.
    ///
    /// # Errors
    /// The stream was already reset, or the session closed.
    pub fn finish(&mut self) -> Result<(), WriteError> {
        self.0.finish()
    }

    /// Aborts the stream. The peer's reads fail with `code`, and unread bytes may be lost. Has no effect on a
    /// finished stream.
    pub fn reset(&mut self, code: ResetCode) {
        self.0.reset(code);
    }

    /// Waits until the peer stops reading or the session closes. Resolves immediately if this side has
    /// finished or reset the stream.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn stopped(&mut self) -> WriteError {
        poll_fn(|cx| self.0.poll_stopped(cx)).await
    }

    /// Waits until the peer has received everything written before [`finish`](Self::finish), or delivery has
    /// become impossible. The peer may not have read the bytes yet, but can still read them after the session
    /// closes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn delivered(&mut self) {
        poll_fn(|cx| self.0.poll_delivered(cx)).await;
    }

    /// Sets the priority of this channel among the channels of its session. Higher priorities are
    /// sent first; the initial priority is 0.
    pub fn set_priority(&mut self, priority: i32) {
        self.0.set_priority(priority);
    }
}

impl fmt::Debug for ChannelReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChannelReader")
    }
}

impl fmt::Debug for ChannelWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChannelWriter")
    }
}

/// A code that tells the peer why a stream was reset or stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ResetCode(pub u32);

impl ResetCode {
    /// The handle was dropped.
    pub const DROPPED: Self = Self(0);
    /// The peer violated the protocol on this channel.
    pub const PROTOCOL: Self = Self(1);
    /// The request that opened the channel was rejected.
    pub const REFUSED: Self = Self(2);
    /// The result is no longer needed.
    pub const CANCELLED: Self = Self(3);
    /// The node that sent this code is draining, and its deadline for streams has passed.
    pub const DRAINED: Self = Self(4);
    /// The session has more large messages in flight than this side has capacity for.
    pub const CROWDED: Self = Self(5);
}

impl fmt::Display for ResetCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::DROPPED => "dropped",
            Self::PROTOCOL => "protocol violation",
            Self::REFUSED => "refused",
            Self::CANCELLED => "cancelled",
            Self::DRAINED => "the node is draining",
            Self::CROWDED => "too many large messages at once",
            Self(unknown) => return write!(f, "code {unknown}"),
        })
    }
}

/// An error from reading a channel.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The peer reset the stream.
    #[error("the peer reset the channel: {0}")]
    Reset(ResetCode),
    /// This side has stopped reading.
    #[error("this side has stopped reading")]
    Stopped,
    /// The session closed.
    #[error(transparent)]
    Session(#[from] SessionClosed),
}

/// An error from writing to a channel.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The peer has stopped reading.
    #[error("the peer stopped reading: {0}")]
    Stopped(ResetCode),
    /// This side has finished or reset the stream.
    #[error("this side has finished or reset the stream")]
    Ended,
    /// The session closed.
    #[error(transparent)]
    Session(#[from] SessionClosed),
}
