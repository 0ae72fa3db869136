//! Shares the send buffer of a connection among its channels.
//!
//! quinn applies priorities and round robin only to bytes already in its buffer, and gives free capacity to
//! the first writer. On a saturated link, a few bulk channels would starve all others. So a write that finds
//! the buffer full may use a reserve above the limit.

use std::{
    pin::pin,
    task::{Context, Poll},
};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use quinn::{Connection, SendStream, WriteError};

/// Maximum number of bytes that one write may put into the reserve.
const QUANTUM_BYTES: usize = 4096;

pub(super) struct SendBuffer {
    connection: Connection,
    /// The buffer size without the reserve. It is locked during each write, so that a write cannot use a
    /// limit that was temporarily raised for a different write.
    window: Mutex<u64>,
}

/// The per-channel state that determines how much of the reserve the channel may use.
#[derive(Debug, Default)]
pub(super) struct ReserveState {
    /// Whether the channel's priority is above the default.
    pub(super) is_urgent: bool,
    /// Whether the channel has used its turn, by writing up to `QUANTUM_BYTES` of bulk data into the reserve
    /// since it last waited. quinn wakes all waiting writers when the reserve is empty again, so they take
    /// turns.
    had_turn: bool,
}

impl SendBuffer {
    pub(super) const fn new(connection: Connection, window: u64) -> Self {
        Self { connection, window: Mutex::new(window) }
    }

    /// Writes bytes from the front of `bytes`, and advances it.
    #[inline]
    pub(super) fn poll_write(
        &self,
        cx: &mut Context<'_>,
        stream: &mut SendStream,
        reserve_state: &mut ReserveState,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), WriteError>> {
        let window = self.window.lock();
        let written = poll_write(cx, stream, bytes);
        if written.is_ready() {
            return written;
        }
        let Some(reserve) = reserve_state.reserve(*window, bytes.len()) else { return Poll::Pending };
        let length = bytes.len().min(QUANTUM_BYTES);
        let mut quantum = bytes.slice(..length);
        self.connection.set_send_window(window.saturating_add(reserve));
        let written = poll_write(cx, stream, &mut quantum);
        self.connection.set_send_window(*window);
        bytes.advance(length - quantum.len());
        reserve_state.had_turn &= written.is_ready();
        written
    }
}

impl ReserveState {
    /// Returns how far above `window` a write of this length may fill the buffer, or `None` if the write has
    /// to wait. The last quarter of the reserve is for urgent channels, such as control and gossip.
    const fn reserve(&mut self, window: u64, length: usize) -> Option<u64> {
        if self.is_urgent {
            return Some(window);
        }
        if length <= QUANTUM_BYTES {
            return Some(window / 4 * 3);
        }
        self.had_turn = !self.had_turn;
        if self.had_turn { Some(window / 2) } else { None }
    }
}

/// Writes as many bytes as fit in quinn's buffer, without copying.
#[inline]
fn poll_write(
    cx: &mut Context<'_>,
    stream: &mut SendStream,
    bytes: &mut Bytes,
) -> Poll<Result<(), WriteError>> {
    pin!(stream.write_chunks(std::slice::from_mut(bytes))).poll(cx).map_ok(|_written| ())
}
