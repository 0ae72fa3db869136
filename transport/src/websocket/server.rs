//! The server's end of a WebSocket connection with a program outside of the mesh.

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

use super::messages::broken;
use crate::door::ByteStream;

/// The memory in which messages arrive, and in which small messages wait for a flush.
const BUFFER_BYTES: usize = 16 << 10;
/// What a frame that closes has room for.
const REASON_BYTES: usize = 123;
/// The code for a close that has none.
const NO_CODE: u16 = 1005;

/// The server's end of a WebSocket connection: a [`Stream`] and a [`Sink`] of messages. It answers pings and
/// closes by itself, while it is read.
///
/// A message that is too long is an error of the kind [`FileTooLarge`](io::ErrorKind::FileTooLarge).
pub struct WebSocket(WebSocketStream<Box<dyn ByteStream>>);

/// One message of a [`WebSocket`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebSocketMessage {
    /// A text.
    Text(String),
    /// Bytes.
    Binary(Bytes),
    /// A request for a sign of life.
    Ping(Bytes),
    /// A sign of life.
    Pong(Bytes),
    /// The last message.
    Close {
        /// The code, as in RFC 6455.
        code: u16,
        /// For people. Only the first 123 bytes are sent.
        reason: String,
    },
}

impl WebSocket {
    /// The value of `Sec-WebSocket-Accept` that answers this `Sec-WebSocket-Key`.
    #[must_use]
    pub fn accept_key(key: &[u8]) -> String {
        derive_accept_key(key)
    }

    /// Takes over a connection whose upgrade the server has answered with 101.
    pub async fn upgraded(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        message_bytes_max: usize,
    ) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(BUFFER_BYTES)
            // Bounds the answers to the pings of a client that does not read.
            .max_write_buffer_size(message_bytes_max.saturating_mul(16).saturating_add(4 * BUFFER_BYTES))
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        let stream: Box<dyn ByteStream> = Box::new(stream);
        Self(WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await)
    }
}

// === impl WebSocket ===

impl Stream for WebSocket {
    type Item = io::Result<WebSocketMessage>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(message) = ready!(Pin::new(&mut self.0).poll_next(cx)) else { return Poll::Ready(None) };
        Poll::Ready(Some(match message {
            Ok(tungstenite::Message::Text(text)) => Ok(WebSocketMessage::Text(text.as_str().to_owned())),
            Ok(tungstenite::Message::Binary(bytes)) => Ok(WebSocketMessage::Binary(bytes)),
            Ok(tungstenite::Message::Ping(bytes)) => Ok(WebSocketMessage::Ping(bytes)),
            Ok(tungstenite::Message::Pong(bytes)) => Ok(WebSocketMessage::Pong(bytes)),
            Ok(tungstenite::Message::Close(frame)) => Ok(WebSocketMessage::Close {
                code: frame.as_ref().map_or(NO_CODE, |frame| frame.code.into()),
                reason: frame.map(|frame| frame.reason.as_str().to_owned()).unwrap_or_default(),
            }),
            // Only a writer has raw frames.
            Ok(tungstenite::Message::Frame(_)) => Err(io::ErrorKind::InvalidData.into()),
            Err(tungstenite::Error::Capacity(why)) => Err(io::Error::new(io::ErrorKind::FileTooLarge, why)),
            Err(error) => Err(broken(error)),
        }))
    }
}

impl Sink<WebSocketMessage> for WebSocket {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_ready(cx).map_err(broken)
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
        Pin::new(&mut self.0).start_send(message).map_err(broken)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx).map_err(broken)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(cx).map_err(broken)
    }
}

impl fmt::Debug for WebSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebSocket")
    }
}
