//! The byte stream below a WebSocket. It counts the bytes read, and enforces the limits on reading and memory.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::position::Position;
use crate::sniff::ByteStream;

/// The size of the read buffer, and of the write buffer in which small messages wait for a flush.
pub(super) const BUFFER_BYTES: usize = 16 << 10;

/// Grants or denies a total buffer size, in bytes.
pub(super) type ResizeFn = Box<dyn FnMut(usize) -> bool + Send>;

pub(super) struct Metered {
    pub(super) stream: Box<dyn ByteStream>,
    pub(super) bytes_read: u64,
    /// Reading fails once this many bytes are read.
    pub(super) bytes_max: Option<u64>,
    /// `None` on a client's end and during the handshake, where the position in the input is unknown.
    pub(super) buffers: Option<Buffers>,
}

/// The sizes to which tungstenite's buffers have grown.
pub(super) struct Buffers {
    pub(super) position: Position,
    pub(super) message_bytes_max: usize,
    pub(super) read_bytes: usize,
    pub(super) write_bytes: usize,
    pub(super) resize: Option<ResizeFn>,
}

impl Metered {
    pub(super) fn new(stream: impl ByteStream) -> Self {
        Self { stream: Box::new(stream), bytes_read: 0, bytes_max: None, buffers: None }
    }

    /// Starts tracking the buffers of a server's end. The next byte of the input must start a frame.
    pub(super) fn track_buffers(&mut self, message_bytes_max: usize) {
        let position = Position::default();
        self.buffers =
            Some(Buffers { position, message_bytes_max, read_bytes: 0, write_bytes: 0, resize: None });
    }

    /// Checks the frame headers in `input` against the limits.
    fn admit(&mut self, input: &[u8]) -> io::Result<()> {
        let Some(buffers) = &mut self.buffers else { return Ok(()) };
        let announced = buffers.position.advance(input);
        // tungstenite rejects a longer message without allocating for it. Fragments count twice.
        let bytes = usize::try_from(announced).unwrap_or(usize::MAX);
        if bytes <= buffers.read_bytes.max(BUFFER_BYTES) || bytes / 2 > buffers.message_bytes_max {
            return Ok(());
        }
        if self.bytes_max.is_some_and(|limit| announced / 2 > limit) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        buffers.request(bytes + buffers.write_bytes)?;
        buffers.read_bytes = bytes;
        Ok(())
    }
}

impl Buffers {
    /// Asks for permission to hold `bytes` in total.
    pub(super) fn request(&mut self, bytes: usize) -> io::Result<()> {
        let is_granted = self.resize.as_mut().is_none_or(|resize| resize(bytes));
        if is_granted { Ok(()) } else { Err(io::ErrorKind::OutOfMemory.into()) }
    }
}

// === impl Metered ===

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.bytes_max.is_some_and(|limit| self.bytes_read >= limit) {
            return Poll::Ready(Err(io::ErrorKind::FileTooLarge.into()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.bytes_read += (buffer.filled().len() - before) as u64;
        let admitted = self.admit(&buffer.filled()[before..]);
        Poll::Ready(admitted.inspect_err(|_| buffer.set_filled(before)))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
