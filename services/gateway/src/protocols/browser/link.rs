//! One connection of a session: reads the client's messages while writing the session's frames.

use std::{
    io,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use qmesh_ingress::Named;
use tokio::sync::oneshot;

use super::{frame::Hello, session::Session};
use crate::http::websocket::{Message, WebSocket, close_reason};

/// The close code with which a client ends its session.
const NORMAL_CLOSURE: u16 = 1000;

/// An authenticated connection. Dropping it aborts the connection.
pub(super) struct Link {
    pub hello: Hello,
    /// The authenticated caller, and the expiry time of its credentials.
    pub named: Named,
    /// The welcome frame, until it is written. It precedes the frames of the session.
    pub welcome: Option<Bytes>,
    socket: WebSocket,
    /// Bytes received as of the last check.
    bytes_read: u64,
    return_socket: oneshot::Sender<(WebSocket, CloseReason)>,
}

/// An event on a connection.
pub(super) enum LinkEvent {
    Frame(Bytes),
    /// The connection is lost, and the client may reconnect.
    Disconnected,
    /// The client ends the session.
    ClosedByClient,
    /// The client violated the protocol or a limit.
    ProtocolError(CloseReason),
}

/// The code and reason with which the gateway closes a connection.
pub(super) struct CloseReason {
    pub code: u16,
    pub reason: String,
}

// === impl Link ===

impl Link {
    /// Creates a link, and a receiver that gets the socket back if it must be closed gracefully.
    pub(super) fn new(
        socket: WebSocket,
        hello: Hello,
        named: Named,
    ) -> (Self, oneshot::Receiver<(WebSocket, CloseReason)>) {
        let (return_socket, returned) = oneshot::channel();
        (
            Self { hello, named, welcome: None, bytes_read: socket.bytes_read(), socket, return_socket },
            returned,
        )
    }

    /// Returns the connection to the accepting task for closing, so that the session need not wait.
    pub(super) fn close(self, close_reason: CloseReason) {
        // Ignore a failure: the accepting task only exits early if the port is closed.
        drop(self.return_socket.send((self.socket, close_reason)));
    }

    /// Whether bytes have arrived since this method was last called.
    pub(super) fn has_read_more(&mut self) -> bool {
        let before = std::mem::replace(&mut self.bytes_read, self.socket.bytes_read());
        before < self.bytes_read
    }

    /// Polls for a message from the client. Writes the session's frames only when no message is ready, so
    /// that several frames can share one write.
    pub(super) fn poll_exchange(&mut self, cx: &mut Context<'_>, session: &mut Session) -> Poll<LinkEvent> {
        while let Poll::Ready(message) = self.socket.poll_next_unpin(cx) {
            return Poll::Ready(match message {
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(Message::Binary(frame))) => LinkEvent::Frame(frame),
                Some(Ok(Message::Close { code: NORMAL_CLOSURE, .. })) => LinkEvent::ClosedByClient,
                Some(Ok(Message::Text(_))) => {
                    LinkEvent::ProtocolError(CloseReason::broken(&"frames are binary messages"))
                }
                Some(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => LinkEvent::ProtocolError(
                    CloseReason::new(1009, "a frame is larger than the welcome allows"),
                ),
                Some(Err(error)) if error.kind() == io::ErrorKind::OutOfMemory => {
                    LinkEvent::ProtocolError(CloseReason::full())
                }
                Some(Ok(Message::Close { .. }) | Err(_)) | None => LinkEvent::Disconnected,
            });
        }
        match ready!(self.poll_write(cx, session)) {
            Ok(()) => Poll::Pending,
            Err(_lost) => Poll::Ready(LinkEvent::Disconnected),
        }
    }

    /// Ready when all frames of the session are written.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, session: &mut Session) -> Poll<io::Result<()>> {
        loop {
            ready!(self.socket.poll_ready_unpin(cx))?;
            let Some(frame) = self.welcome.take().or_else(|| session.next_frame()) else {
                return self.socket.poll_flush_unpin(cx);
            };
            self.socket.start_send_unpin(Message::Binary(frame))?;
        }
    }
}

// === impl CloseReason ===

impl CloseReason {
    pub(super) fn normal() -> Self {
        Self::new(NORMAL_CLOSURE, "")
    }

    pub(super) fn stopping() -> Self {
        Self::new(1001, "the gateway is stopping")
    }

    /// The client violated the protocol, as `rule` describes.
    pub(super) fn broken(rule: &impl ToString) -> Self {
        Self::new(1002, &rule.to_string())
    }

    pub(super) fn refused() -> Self {
        Self::new(1008, "refused")
    }

    /// The session exceeds the session memory limit, or the node's memory budget.
    pub(super) fn full() -> Self {
        Self::new(1013, "the session exceeds the gateway's memory limit")
    }

    pub(super) fn auth_expired(why: &str) -> Self {
        Self::new(4001, why)
    }

    fn new(code: u16, reason: &str) -> Self {
        Self { code, reason: close_reason(reason) }
    }
}
