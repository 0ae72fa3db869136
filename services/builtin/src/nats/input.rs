//! The input buffer of a NATS client. It grows for a large message, within the node's memory budget.

use std::{io, time::Duration};

use qmesh_ingress::budget::{Account, Reservation};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::Instant,
};

use crate::{
    nats::command::{LINE_BYTES_MAX, Violation},
    topics::PAYLOAD_BYTES_MAX,
};

/// The size of the buffer while no large message is arriving.
pub(super) const READ_BYTES: usize = 32 << 10;
/// Timeout for the rest of a command that has outgrown that buffer. After it, the client is disconnected.
const LARGE_COMMAND_MAX: Duration = Duration::from_secs(30);

pub(super) struct Input {
    bytes: Vec<u8>,
    /// The memory of a grown buffer, and when its first command started to arrive.
    grown: Option<(Reservation, Instant)>,
}

impl Input {
    pub(super) fn new() -> Self {
        Self { bytes: Vec::with_capacity(READ_BYTES), grown: None }
    }

    /// Reads more bytes, and returns their number. Cancel safe.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        stream.read_buf(&mut self.bytes).await
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Drops all but the last `unfinished` bytes, and makes room for the next read.
    pub(super) fn keep(&mut self, unfinished: usize, account: &Account) -> Result<(), Violation> {
        let finished = self.bytes.drain(..self.bytes.len() - unfinished).len();
        if unfinished < READ_BYTES {
            self.bytes.shrink_to(READ_BYTES);
            self.grown = None;
            return Ok(());
        }
        let (reservation, since) =
            self.grown.get_or_insert_with(|| (account.clone().into_reservation(), Instant::now()));
        if finished > 0 {
            *since = Instant::now();
        }
        if unfinished == self.bytes.capacity() {
            let capacity = (2 * unfinished).min(LINE_BYTES_MAX + PAYLOAD_BYTES_MAX + 2);
            reservation.resize(capacity).or(Err(Violation::OutOfMemory))?;
            self.bytes.reserve_exact(capacity - unfinished);
        }
        Ok(())
    }

    /// Fails if a large command has been unfinished for too long.
    pub(super) fn check_time(&self) -> Result<(), Violation> {
        let is_late = self.grown.as_ref().is_some_and(|(_, since)| since.elapsed() > LARGE_COMMAND_MAX);
        if is_late { Err(Violation::Stale) } else { Ok(()) }
    }
}
