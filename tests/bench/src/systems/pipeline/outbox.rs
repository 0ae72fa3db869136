//! A queue of frames to write. Any task can append a frame, and one task writes all queued frames in a batch.

use anyhow::Result;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Writer, frames};

/// A sender of one-way messages waits while more than this is queued.
const QUEUED_BYTES_MAX: usize = 256 * 1024;

/// The frames queued for writing. The busier the connection, the larger the writes.
#[derive(Default)]
pub(super) struct Outbox {
    queued: Mutex<BytesMut>,
    /// Wakes the writing task when a frame is appended to the empty queue.
    filled: Notify,
    /// Wakes a waiting sender when the writing task has taken the queued frames.
    emptied: Notify,
}

/// Takes the bytes out of `buffer`, and leaves an empty buffer with capacity for the same number of bytes.
pub(super) fn take(buffer: &mut BytesMut) -> Bytes {
    let replacement = BytesMut::with_capacity(buffer.len());
    std::mem::replace(buffer, replacement).freeze()
}

// === impl Outbox ===

impl Outbox {
    /// Appends one frame. Returns how many bytes are queued.
    #[inline]
    pub(super) fn push(&self, id: u32, payload: &[u8]) -> usize {
        let mut queued = self.queued.lock();
        let was_empty = queued.is_empty();
        frames::put(&mut queued, id, payload);
        let length = queued.len();
        drop(queued);
        if was_empty {
            self.filled.notify_one();
        }
        length
    }

    /// Appends one frame, then waits while too many bytes are queued. Only one sender may use this.
    #[inline]
    pub(super) async fn push_and_wait(&self, id: u32, payload: &[u8]) {
        if self.push(id, payload) > QUEUED_BYTES_MAX {
            self.emptied.notified().await;
        }
    }

    /// Writes all frames until the stream fails.
    pub(super) async fn write_to(&self, mut writer: impl Writer) -> Result<()> {
        loop {
            self.filled.notified().await;
            let batch = take(&mut self.queued.lock());
            self.emptied.notify_one();
            writer.write(batch).await?;
        }
    }
}
