//! The sending half of a call channel at the service: replies and acknowledgements on their way to
//! the caller.

use std::sync::{
    Arc,
    atomic::{
        AtomicU64, AtomicUsize,
        Ordering::{AcqRel, Relaxed},
    },
};

use bytes::{BufMut, BytesMut};
use prost::Message;
use qmesh_transport::{ChannelWriter, WriteError};

use crate::{
    call::Failure,
    config::Limits,
    service::{
        OneWays,
        acknowledgement::Acknowledgement,
        call_table::CallTable,
        reply::{put_reply_head, too_large},
    },
    wire::{
        HIGH_WATER, failure_code,
        frame::{self, kind, status},
        messages::Opened,
        outbox::{Outbox, OutboxClosed},
        unread::Unread,
    },
};

/// The replies and acknowledgements of one channel.
#[derive(Debug)]
pub(crate) struct Replies {
    pub(crate) outbox: Outbox,
    pub(crate) calls: CallTable,
    /// How long calls wait in the service's queue, in microseconds. Callers balance their load by
    /// this value.
    queue_age: Arc<AtomicU64>,
    body_bytes_max: usize,
    pub(crate) one_way: Acknowledgement,
    /// Answers that the peer has not read yet, on all channels of its session.
    pub(crate) unread: Arc<Unread>,
    /// The share of this channel in `unread`, in bytes.
    unread_here: AtomicUsize,
}

// === impl Replies ===

impl Replies {
    pub(crate) fn new(queue_age: Arc<AtomicU64>, limits: &Limits, unread: Arc<Unread>) -> Self {
        Self {
            outbox: Outbox::new(HIGH_WATER),
            calls: CallTable::default(),
            queue_age,
            body_bytes_max: limits.message_bytes_max,
            one_way: Acknowledgement::new(limits.one_way_window),
            unread,
            unread_here: AtomicUsize::new(0),
        }
    }

    /// Whether too many answers wait for the peer to read them, on this channel or on all channels
    /// of its session.
    pub(crate) fn is_crowded(&self) -> bool {
        self.outbox.is_full() || self.unread.is_full()
    }

    /// Waits until the peer has read enough answers.
    pub(crate) async fn wait_for_room(&self) {
        self.outbox.wait_for_room().await;
        self.unread.wait_for_room().await;
    }

    /// Writes all frames until the outbox has ended and is empty, or the channel fails.
    pub(crate) async fn write_to(&self, writer: &mut ChannelWriter) -> Result<(), WriteError> {
        while let Some(batch) = self.outbox.take().await {
            let length = batch.len();
            writer.write_all(batch).await?;
            self.unread_here.fetch_sub(length, AcqRel);
            self.unread.remove(length);
        }
        Ok(())
    }

    /// Drops the frames that wait, and cancels all calls of the channel. For a channel that has
    /// ended.
    pub(crate) fn end(&self) {
        self.outbox.close();
        self.unread.remove(self.unread_here.swap(0, AcqRel));
        self.calls.cancel_all();
    }

    /// Appends a frame, and counts its bytes as unread until they are written.
    fn push(&self, kind: u8, write: impl FnOnce(&mut BytesMut)) -> Result<(), OutboxClosed> {
        let pushed = self.outbox.push(|buffer| {
            let before = buffer.len();
            frame::put(buffer, kind, write);
            // Counted under the lock of the outbox: before the frame can be written, and never
            // after the channel has ended.
            let length = buffer.len() - before;
            self.unread_here.fetch_add(length, AcqRel);
            self.unread.add(length);
        });
        pushed.map(drop)
    }

    /// Sends an answer. Sends a failure instead if the answer exceeds the size limit, or if the
    /// peer has too many unread answers already.
    pub(crate) fn send_answer(&self, call: u32, status: u8, body: &[u8], retries_spent: u32) {
        if body.len() > self.body_bytes_max {
            return self.send_failure(call, &too_large(body.len(), self.body_bytes_max), retries_spent);
        }
        if !self.unread.fits(body.len()) {
            return self.send_failure(call, &self.unread.answer_dropped(body.len()), retries_spent);
        }
        self.send(call, status, body, retries_spent);
    }

    fn send(&self, call: u32, status: u8, body: &[u8], retries_spent: u32) {
        let queue_age = queue_age_byte(self.queue_age.load(Relaxed));
        let pushed = self.push(kind::REPLY, |buffer| {
            frame::put_varint(buffer, call.into());
            put_reply_head(buffer, status, queue_age, retries_spent);
            buffer.put_slice(body);
            // The caller may use the number again as soon as it reads this frame.
            self.calls.leave(call);
        });
        if pushed.is_err() {
            self.calls.leave(call);
            tracing::trace!(target: "qmesh::service", call, "the channel ended before the answer was sent");
        }
    }

    pub(crate) fn send_failure(&self, call: u32, failure: &Failure, retries_spent: u32) {
        let body = failure_code::to_wire(failure).encode_to_vec();
        self.send(call, status::FAILURE, &body, retries_spent);
    }

    /// Tells the caller which one-way methods it may not use now.
    pub(crate) fn send_news(&self, news: &Opened) {
        if self.push(kind::OPENED, |buffer| news.encode_raw(buffer)).is_err() {
            tracing::trace!(target: "qmesh::service", "the channel ended before its caller learned its rights");
        }
    }

    /// Counts one-way sends that have ended, and acknowledges them to the sender when it is time.
    pub(crate) fn finish_one_way(&self, ended: OneWays) {
        if !self.one_way.finish(ended) {
            return;
        }
        let pushed = self.push(kind::ACKNOWLEDGE, |buffer| {
            let OneWays { handled, refused, unknown } = self.one_way.take();
            for count in [handled, refused, unknown] {
                frame::put_varint(buffer, count);
            }
        });
        if pushed.is_err() {
            tracing::trace!(target: "qmesh::service", "the channel ended before the acknowledgement was sent");
        }
    }
}

/// The binary logarithm, rounded down: precise enough to balance load.
fn queue_age_byte(microseconds: u64) -> u8 {
    u8::try_from((microseconds + 1).ilog2()).unwrap_or(u8::MAX)
}
