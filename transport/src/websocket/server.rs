//! WebSocket connections with external programs.

mod metered;
mod position;
mod upgrade;

use std::{
    fmt, io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self,
        handshake::derive_accept_key,
        protocol::{CloseFrame, Role, WebSocketConfig},
    },
};

use self::metered::{BUFFER_BYTES, Metered};
use super::messages::to_io_error;

/// Maximum number of pongs queued for a client that does not read. Beyond it, the client is disconnected.
const WAITING_PONGS_MAX: usize = 1024;
/// Maximum length of the reason in a close frame, in bytes.
const REASON_BYTES: usize = 123;
/// The code reported for a close frame without a code.
const NO_CODE: u16 = 1005;

/// One end of a WebSocket connection: a [`Stream`] and a [`Sink`] of messages. While it is being read, it
/// responds to pings and close frames automatically.
///
/// A message that is too long is an error of the kind [`FileTooLarge`](io::ErrorKind::FileTooLarge).
///
/// A server's end frees the buffers of a large message as soon as it is idle.
pub struct WebSocket {
    messages: WebSocketStream<Metered>,
    /// The number of pings received since the last complete flush.
    waiting_pongs: usize,
    /// Whether all complete messages in the read buffer have been returned.
    is_drained: bool,
    /// Whether the write buffer is empty.
    is_flushed: bool,
    /// Whether either side has started the closing handshake.
    is_closing: bool,
}

/// One message of a [`WebSocket`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebSocketMessage {
    /// A text message.
    Text(String),
    /// A binary message.
    Binary(Bytes),
    /// A ping, which requests a pong.
    Ping(Bytes),
    /// A pong: the reply to a ping.
    Pong(Bytes),
    /// A close frame, which is the last message.
    Close {
        /// The code, as in RFC 6455.
        code: u16,
        /// A human-readable reason. Only the first 123 bytes are sent.
        reason: String,
    },
}

impl WebSocket {
    /// Computes the `Sec-WebSocket-Accept` value for a `Sec-WebSocket-Key`.
    #[must_use]
    pub fn accept_key(key: &[u8]) -> String {
        derive_accept_key(key)
    }

    /// Takes over a connection after the server has accepted its upgrade with status 101.
    pub async fn upgraded(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        message_bytes_max: usize,
    ) -> Self {
        let (mut stream, config) = (Metered::new(stream), config(message_bytes_max));
        stream.track_buffers(message_bytes_max);
        Self::new(WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await)
    }

    const fn new(messages: WebSocketStream<Metered>) -> Self {
        Self { messages, waiting_pongs: 0, is_drained: false, is_flushed: true, is_closing: false }
    }

    /// The number of bytes read so far, including any incomplete message.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.messages.get_ref().bytes_read
    }

    /// Sets or removes a limit on [`bytes_read`](Self::bytes_read). Reaching the limit causes the same error
    /// as a message that is too long.
    pub fn limit_reading(&mut self, bytes_max: Option<u64>) {
        self.messages.get_mut().bytes_max = bytes_max;
    }

    /// Limits the memory of a server's end. `resize` is called with the total size of the buffers for messages
    /// above 16 KiB: before one is read, when a written one cannot be freed yet, and with 0 once all are freed.
    /// If it returns false, the socket fails with [`OutOfMemory`](io::ErrorKind::OutOfMemory).
    pub fn limit_memory(&mut self, resize: impl FnMut(usize) -> bool + Send + 'static) {
        if let Some(buffers) = &mut self.messages.get_mut().buffers {
            buffers.resize = Some(Box::new(resize));
        }
    }

    /// Shuts down the underlying stream, without a closing handshake. This also works after a read error.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        self.messages.get_mut().shutdown().await
    }

    /// Frees grown buffers, or else reports their size. tungstenite never shrinks its buffers, so this replaces
    /// its state, which is safe while it holds no data. Returns whether the state was replaced.
    fn reclaim_buffers(&mut self) -> io::Result<bool> {
        let is_idle = self.is_drained && self.is_flushed && !self.is_closing;
        let stream = self.messages.get_mut();
        let Some(buffers) = stream.buffers.as_mut().filter(|_| is_idle) else { return Ok(false) };
        let bytes = buffers.read_bytes + buffers.write_bytes;
        if bytes == 0 {
            return Ok(false);
        }
        if !buffers.position.is_between_messages() {
            return buffers.request(bytes).map(|()| false);
        }
        (buffers.read_bytes, buffers.write_bytes) = (0, 0);
        buffers.request(0)?;
        let config = config(buffers.message_bytes_max);
        let stream = mem::replace(stream, Metered::new(tokio::io::empty()));
        let messages = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config));
        self.messages = messages.now_or_never().expect("wrapping a stream does no I/O");
        Ok(true)
    }

    /// Flushes the pong that tungstenite queued for a ping. If the flush is pending, counts the pong as
    /// queued.
    fn answer_ping(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.waiting_pongs += 1;
        self.is_flushed = false;
        match Pin::new(&mut *self).poll_flush(cx) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending if self.waiting_pongs <= WAITING_PONGS_MAX => Ok(()),
            Poll::Pending => Err(io::Error::other("the client sends pings, but does not read the pongs")),
        }
    }
}

fn config(message_bytes_max: usize) -> WebSocketConfig {
    // The write buffer needs no limit, because the sink accepts no message while a large one is queued.
    WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_message_size(Some(message_bytes_max))
        .max_frame_size(Some(message_bytes_max))
}

// === impl WebSocket ===

impl Stream for WebSocket {
    type Item = io::Result<WebSocketMessage>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let message = loop {
            let polled = Pin::new(&mut self.messages).poll_next(cx);
            self.is_drained = polled.is_pending();
            match polled {
                Poll::Ready(Some(message)) => break message,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending if self.reclaim_buffers()? => {}
                Poll::Pending => return Poll::Pending,
            }
        };
        self.is_closing |= matches!(message, Ok(tungstenite::Message::Close(_)));
        Poll::Ready(Some(match message {
            Ok(tungstenite::Message::Text(text)) => Ok(WebSocketMessage::Text(text.as_str().to_owned())),
            Ok(tungstenite::Message::Binary(bytes)) => Ok(WebSocketMessage::Binary(bytes)),
            Ok(tungstenite::Message::Ping(bytes)) => {
                self.answer_ping(cx).map(|()| WebSocketMessage::Ping(bytes))
            }
            Ok(tungstenite::Message::Pong(bytes)) => Ok(WebSocketMessage::Pong(bytes)),
            Ok(tungstenite::Message::Close(frame)) => Ok(WebSocketMessage::Close {
                code: frame.as_ref().map_or(NO_CODE, |frame| frame.code.into()),
                reason: frame.map(|frame| frame.reason.as_str().to_owned()).unwrap_or_default(),
            }),
            // Raw frames only occur when writing.
            Ok(tungstenite::Message::Frame(_)) => Err(io::ErrorKind::InvalidData.into()),
            Err(tungstenite::Error::Capacity(why)) => Err(io::Error::new(io::ErrorKind::FileTooLarge, why)),
            Err(error) => Err(to_io_error(error)),
        }))
    }
}

impl Sink<WebSocketMessage> for WebSocket {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.messages).poll_ready(cx).map_err(to_io_error)
    }

    fn start_send(mut self: Pin<&mut Self>, message: WebSocketMessage) -> io::Result<()> {
        let message = match message {
            WebSocketMessage::Text(text) => tungstenite::Message::Text(text.into()),
            WebSocketMessage::Binary(bytes) => tungstenite::Message::Binary(bytes),
            WebSocketMessage::Ping(bytes) => tungstenite::Message::Ping(bytes),
            WebSocketMessage::Pong(bytes) => tungstenite::Message::Pong(bytes),
            WebSocketMessage::Close { code: NO_CODE, .. } => tungstenite::Message::Close(None),
            WebSocketMessage::Close { code, mut reason } => {
                reason.truncate(reason.floor_char_boundary(REASON_BYTES));
                tungstenite::Message::Close(Some(CloseFrame { code: code.into(), reason: reason.into() }))
            }
        };
        self.is_flushed = false;
        self.is_closing |= message.is_close();
        if let Some(buffers) =
            self.messages.get_mut().buffers.as_mut().filter(|_| message.len() > BUFFER_BYTES)
        {
            buffers.write_bytes = buffers.write_bytes.max(message.len());
        }
        Pin::new(&mut self.messages).start_send(message).map_err(to_io_error)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.messages).poll_flush(cx)).map_err(to_io_error)?;
        (self.waiting_pongs, self.is_flushed) = (0, true);
        // A pending read stays registered with the underlying stream, which outlives the replaced state.
        Poll::Ready(self.reclaim_buffers().map(drop))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_closing = true;
        Pin::new(&mut self.messages).poll_close(cx).map_err(to_io_error)
    }
}

impl fmt::Debug for WebSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebSocket")
    }
}
