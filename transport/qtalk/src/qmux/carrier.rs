//! The transport under a session: a byte stream, or a stream of items such as WebSocket messages.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use futures_util::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Message;

/// Maximum number of bytes passed to the state machine in one step.
const READ_BYTES: usize = 64 << 10;

pub(crate) trait Carrier: Send + 'static {
    /// Returns the next bytes from the peer, or `None` at EOF.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<&[u8]>>>;

    /// Sends and flushes `batch`, which holds complete messages. Advances `batch` past the bytes sent.
    fn poll_send(&mut self, cx: &mut Context<'_>, batch: &mut Bytes) -> Poll<io::Result<()>>;

    /// Shuts down the write direction.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
}

/// A byte stream carrier. It passes all messages of a batch to one write.
pub(crate) struct ByteStream<T> {
    io: Pin<Box<T>>,
    buffer: Box<[u8]>,
}

/// A message-based carrier, which sends each message as one item. Incoming items need not align with message
/// boundaries.
pub(crate) struct Items<T> {
    io: Pin<Box<T>>,
    /// The unread remainder of the last item.
    rest: Bytes,
    /// The bytes that `poll_receive` returned last. They are kept here because the caller borrows them.
    received: Bytes,
}

// === impl ByteStream ===

impl<T> ByteStream<T> {
    pub(crate) fn new(io: T) -> Self {
        Self { io: Box::pin(io), buffer: vec![0; READ_BYTES].into() }
    }
}

impl<T: AsyncRead + AsyncWrite + Send + 'static> Carrier for ByteStream<T> {
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<&[u8]>>> {
        let mut buffer = ReadBuf::new(&mut self.buffer);
        ready!(self.io.as_mut().poll_read(cx, &mut buffer))?;
        let length = buffer.filled().len();
        Poll::Ready(Ok((length > 0).then(|| &self.buffer[..length])))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, batch: &mut Bytes) -> Poll<io::Result<()>> {
        while !batch.is_empty() {
            match ready!(self.io.as_mut().poll_write(cx, batch))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => batch.advance(written),
            }
        }
        self.io.as_mut().poll_flush(cx)
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.as_mut().poll_shutdown(cx)
    }
}

// === impl Items ===

impl<T> Items<T> {
    pub(crate) fn new(io: T) -> Self {
        Self { io: Box::pin(io), rest: Bytes::new(), received: Bytes::new() }
    }
}

impl<T> Carrier for Items<T>
where
    T: Stream<Item = io::Result<Bytes>> + Sink<Bytes, Error = io::Error> + Send + 'static,
{
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<&[u8]>>> {
        self.received = Bytes::new();
        if self.rest.is_empty() {
            let Some(item) = ready!(self.io.as_mut().poll_next(cx)) else { return Poll::Ready(Ok(None)) };
            self.rest = item?;
        }
        self.received = self.rest.split_to(self.rest.len().min(READ_BYTES));
        Poll::Ready(Ok(Some(&self.received)))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, batch: &mut Bytes) -> Poll<io::Result<()>> {
        while !batch.is_empty() {
            ready!(self.io.as_mut().poll_ready(cx))?;
            let message =
                Message::decode(batch).ok().flatten().expect("the machine outputs complete messages");
            self.io.as_mut().start_send(batch.split_to(message.header_bytes() + message.payload_bytes()))?;
        }
        self.io.as_mut().poll_flush(cx)
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.as_mut().poll_close(cx)
    }
}
