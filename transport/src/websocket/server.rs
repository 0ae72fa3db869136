//! WebSocket connections with external programs.

mod metered;
mod upgrade;

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self,
        handshake::derive_accept_key,
        protocol::{CloseFrame, Role, WebSocketConfig},
    },
};

use self::metered::Metered;
use super::messages::to_io_error;

/// The size of the read buffer, and of the write buffer in which small messages wait for a flush.
const BUFFER_BYTES: usize = 16 << 10;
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
pub struct WebSocket {
    messages: WebSocketStream<Metered>,
    /// The number of pings received since the last complete flush.
    waiting_pongs: usize,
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
        let (stream, config) = (Metered::new(stream), config(message_bytes_max));
        let messages = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;
        Self { messages, waiting_pongs: 0 }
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

    /// Flushes the pong that tungstenite queued for a ping. If the flush is pending, counts the pong as
    /// queued.
    fn answer_ping(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.waiting_pongs += 1;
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
        let Some(message) = ready!(Pin::new(&mut self.messages).poll_next(cx)) else {
            return Poll::Ready(None);
        };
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
        Pin::new(&mut self.messages).start_send(message).map_err(to_io_error)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.messages).poll_flush(cx)).map_err(to_io_error)?;
        self.waiting_pongs = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.messages).poll_close(cx).map_err(to_io_error)
    }
}

impl fmt::Debug for WebSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebSocket")
    }
}
