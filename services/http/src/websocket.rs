//! Closes a WebSocket in its server's name, between two frames (RFC 6455).

use std::{future::ready, task::Poll, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use http_body::Frame;
use qmesh::Failure;
use tokio::time::timeout;

use crate::body::{Body, NextFrame};

/// A close frame with the code 1012, "service restart".
const RESTART: [u8; 4] = [0x88, 2, 0x03, 0xf4];
/// The opcode of a close frame.
const CLOSE: u8 = 8;
/// Time for the client's own close frame to reach the server, which then ends the connection.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A position in a sequence of frames.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The incomplete header of the next frame.
    header: Vec<u8>,
    payload_left: u64,
    has_close: bool,
}

/// What the server sends.
struct Closing {
    body: Body,
    position: Position,
    /// `None` once it has resolved.
    due: Option<BoxFuture<'static, Failure>>,
}

/// Passes a server's frames on until `due` resolves, and then sends a close frame, unless the server has.
pub(crate) fn close_when(body: Body, due: BoxFuture<'static, Failure>) -> Body {
    let closing = Closing { body, position: Position::default(), due: Some(due) };
    Body::of(stream::unfold(closing, |mut closing| async move {
        closing.next().await.map(|frame| (frame, closing))
    }))
}

impl Closing {
    async fn next(&mut self) -> Option<NextFrame> {
        let next = std::future::poll_fn(|cx| {
            self.due.take_if(|due| due.poll_unpin(cx).is_ready());
            if self.must_close() { Poll::Ready(None) } else { self.body.poll_next(cx) }
        });
        match next.await {
            Some(Ok(frame)) => Some(Ok(frame.map_data(|data| self.pass(&data)))),
            None if self.must_close() => self.close().await,
            ended => ended,
        }
    }

    const fn must_close(&self) -> bool {
        self.due.is_none() && self.position.header.is_empty() && self.position.payload_left == 0
    }

    /// Returns the part of `data` that precedes the close frame.
    fn pass(&mut self, data: &Bytes) -> Bytes {
        let mut passed = 0;
        while passed < data.len() && !self.must_close() {
            passed += self.position.advance(&data[passed..]);
        }
        data.slice(..passed)
    }

    async fn close(&mut self) -> Option<NextFrame> {
        if !std::mem::replace(&mut self.position.has_close, true) {
            return Some(Ok(Frame::data(Bytes::from_static(&RESTART))));
        }
        let rest = std::mem::take(&mut self.body).frames().any(|frame| ready(frame.is_err()));
        let _is_over_anyway = timeout(CLOSE_WAIT_MAX, rest).await;
        None
    }
}

impl Position {
    /// Reads some of `data`, but not beyond the end of a frame. Returns the number of bytes.
    pub(crate) fn advance(&mut self, data: &[u8]) -> usize {
        if self.payload_left > 0 || data.is_empty() {
            let length = usize::try_from(self.payload_left).unwrap_or(usize::MAX).min(data.len());
            self.payload_left -= length as u64;
            return length;
        }
        self.header.push(data[0]);
        // A server's frames have no mask.
        if let [first, second, extended @ ..] = &self.header[..] {
            self.payload_left = match (second & 0x7f, extended.len()) {
                (length @ ..126, _) => length.into(),
                (126, 2) | (127, 8) => {
                    extended.iter().fold(0, |length, byte| (length << 8) | u64::from(*byte))
                }
                _ => return 1,
            };
            self.has_close |= first & 0x0f == CLOSE;
            self.header.clear();
        }
        1
    }
}
