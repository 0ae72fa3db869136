//! One connection of a session: reads the client's messages, and writes the session's frames meanwhile.

use std::{
    io,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use qmesh_ingress::Named;
use tokio::sync::oneshot;

use super::{frame::Hello, session::Session};
use crate::http::websocket::{Message, WebSocket};

/// The code with which a client ends its session.
const GOODBYE: u16 = 1000;
/// The longest reason that a close frame has room for.
const REASON_BYTES: usize = 123;

/// A connection whose caller has a name. Dropping it cuts the connection.
pub(super) struct Link {
    pub hello: Hello,
    pub named: Named,
    /// Written before the frames of the session.
    pub welcome: Option<Bytes>,
    socket: WebSocket,
    /// How many bytes had come at the last look.
    bytes_read: u64,
    owner: oneshot::Sender<(WebSocket, Farewell)>,
}

/// What a connection has brought.
pub(super) enum Heard {
    Frame(Bytes),
    /// The connection is lost, and the client may come back.
    Cut,
    /// The client ends the session.
    Goodbye,
    /// The client has sent what no client may send.
    Wrong(Farewell),
}

/// Why the gateway closes a connection.
pub(super) struct Farewell {
    pub code: u16,
    pub reason: String,
}

// === impl Link ===

impl Link {
    /// The receiver gets the connection back if it has to be closed in order.
    pub(super) fn new(
        socket: WebSocket,
        hello: Hello,
        named: Named,
    ) -> (Self, oneshot::Receiver<(WebSocket, Farewell)>) {
        let (owner, returned) = oneshot::channel();
        (Self { hello, named, welcome: None, bytes_read: socket.bytes_read(), socket, owner }, returned)
    }

    /// Has the connection closed by the task that accepted it, so that the session need not wait.
    pub(super) fn close(self, farewell: Farewell) {
        // That task is gone only if the port is.
        drop(self.owner.send((self.socket, farewell)));
    }

    /// Whether bytes have come since this was last asked.
    pub(super) fn has_read_more(&mut self) -> bool {
        let before = std::mem::replace(&mut self.bytes_read, self.socket.bytes_read());
        before < self.bytes_read
    }

    /// Waits for a message, and writes while there is none. So frames that are ready together share a write.
    pub(super) fn poll_exchange(&mut self, cx: &mut Context<'_>, session: &mut Session) -> Poll<Heard> {
        while let Poll::Ready(message) = self.socket.poll_next_unpin(cx) {
            return Poll::Ready(match message {
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(Message::Binary(frame))) => Heard::Frame(frame),
                Some(Ok(Message::Close { code: GOODBYE, .. })) => Heard::Goodbye,
                Some(Ok(Message::Text(_))) => Heard::Wrong(Farewell::broken(&"frames are binary messages")),
                Some(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
                    Heard::Wrong(Farewell::new(1009, "a frame is larger than the welcome allows"))
                }
                Some(Ok(Message::Close { .. }) | Err(_)) | None => Heard::Cut,
            });
        }
        match ready!(self.poll_write(cx, session)) {
            Ok(()) => Poll::Pending,
            Err(_lost) => Poll::Ready(Heard::Cut),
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

// === impl Farewell ===

impl Farewell {
    pub(super) fn goodbye() -> Self {
        Self::new(GOODBYE, "")
    }

    pub(super) fn stopping() -> Self {
        Self::new(1001, "the gateway stops")
    }

    pub(super) fn broken(rule: &impl ToString) -> Self {
        Self::new(1002, &rule.to_string())
    }

    pub(super) fn refused() -> Self {
        Self::new(1008, "refused")
    }

    pub(super) fn full() -> Self {
        Self::new(1013, "the gateway has no room for what the session holds")
    }

    pub(super) fn lapsed(why: &str) -> Self {
        Self::new(4001, why)
    }

    fn new(code: u16, reason: &str) -> Self {
        Self { code, reason: reason[..reason.floor_char_boundary(REASON_BYTES)].to_owned() }
    }
}
