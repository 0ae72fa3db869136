//! The messages of a WebSocket connection as a stream of bytes.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use futures_util::{Sink as _, Stream as _};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Duration, Interval, MissedTickBehavior, interval_at},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{self, Message, error::ProtocolError, protocol::WebSocketConfig},
};

use crate::sniff::ByteStream;

/// Maximum size of an outgoing message, in bytes.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of an incoming message. Proxies may merge a peer's messages. A longer message closes the
/// session.
const INCOMING_BYTES_MAX: usize = 128 << 10;
/// The size of each connection's read buffer.
const BUFFER_BYTES: usize = 32 << 10;

/// A byte stream over binary messages. Message boundaries have no meaning.
pub(super) struct MessageBytes<S> {
    messages: WebSocketStream<S>,
    /// The unread remainder of the last message.
    unread: Bytes,
    /// Keep-alive pings, because proxies close idle connections.
    ping: Interval,
}

/// The limits of a connection.
pub(super) fn limits() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        // Send writes immediately, as with TCP.
        .write_buffer_size(0)
        .max_write_buffer_size(INCOMING_BYTES_MAX)
        .max_message_size(Some(INCOMING_BYTES_MAX))
        .max_frame_size(Some(INCOMING_BYTES_MAX))
}

// === impl MessageBytes ===

impl<S: ByteStream> MessageBytes<S> {
    pub(super) fn new(messages: WebSocketStream<S>, ping_every: Duration) -> Self {
        let mut ping = interval_at(tokio::time::Instant::now() + ping_every, ping_every);
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { messages, unread: Bytes::new(), ping }
    }

    /// Sends a ping if one is due. It is called from `poll_read`, because a read is always pending, even on
    /// an idle connection.
    fn ping(&mut self, cx: &mut Context<'_>) {
        while self.ping.poll_tick(cx).is_ready() {
            // Ignore errors. If the connection is broken or full, the next read or write reports it.
            drop(Pin::new(&mut self.messages).start_send(Message::Ping(Bytes::new())));
        }
    }
}

impl<S: ByteStream> AsyncRead for MessageBytes<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            self.ping(cx);
            match ready!(Pin::new(&mut self.messages).poll_next(cx)) {
                Some(Ok(Message::Binary(bytes))) => self.unread = bytes,
                // Pings are answered by the library.
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                Some(Ok(Message::Close(_))) | None => return Poll::Ready(Ok(())),
                Some(Ok(Message::Text(_) | Message::Frame(_))) => {
                    let what = "the peer sent text, but only binary messages are supported";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, what)));
                }
                Some(Err(tungstenite::Error::Protocol(ProtocolError::ResetWithoutClosingHandshake))) => {
                    return Poll::Ready(Ok(()));
                }
                Some(Err(error)) => return Poll::Ready(Err(to_io_error(error))),
            }
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: ByteStream> AsyncWrite for MessageBytes<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>().min(MESSAGE_BYTES_MAX);
        if length == 0 {
            return Poll::Ready(Ok(0));
        }
        ready!(Pin::new(&mut self.messages).poll_ready(cx)).map_err(to_io_error)?;
        let mut message = Vec::with_capacity(length);
        for slice in slices {
            message.extend_from_slice(&slice[..slice.len().min(length - message.len())]);
        }
        Pin::new(&mut self.messages).start_send(Message::Binary(message.into())).map_err(to_io_error)?;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.messages).poll_flush(cx).map_err(to_io_error)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.messages).poll_close(cx).map_err(to_io_error)
    }
}

pub(super) fn to_io_error(error: tungstenite::Error) -> io::Error {
    match error {
        tungstenite::Error::Io(error) => error,
        tungstenite::Error::ConnectionClosed | tungstenite::Error::AlreadyClosed => {
            io::ErrorKind::BrokenPipe.into()
        }
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests;
