//! One side's state of a channel: the incoming and the outgoing direction.

use std::{collections::VecDeque, task::Waker};

use bytes::{Buf, Bytes, BytesMut};

use super::batch::Batch;
use crate::ResetCode;

/// Minimum size in bytes at which a read that drains the buffer takes the buffer itself. Smaller reads are
/// copied, so that the reader keeps its own buffer.
const ZERO_COPY_BYTES_MIN: usize = 4096;

#[derive(Debug)]
pub(super) struct ChannelState {
    pub(super) incoming: ReadHalf,
    pub(super) outgoing: WriteHalf,
    /// Whether the channel is in the queue of channels that have a control frame to send: a stop, new credit
    /// or a reset.
    pub(super) has_pending_control: bool,
}

/// The direction in which the peer writes.
#[derive(Debug)]
pub(super) struct ReadHalf {
    unread: BytesMut,
    /// How many more bytes the peer may send.
    pub(super) peer_credit: u32,
    /// Bytes that were read, but not yet returned to the peer as credit.
    pub(super) ungranted: u32,
    /// How the peer ended the stream; `None` while it is open.
    pub(super) end: Option<StreamEnd>,
    /// Whether we have stopped reading. Further data is discarded.
    pub(super) stopped: bool,
    /// The code of a stop frame that has not been sent yet.
    pub(super) stop: Option<ResetCode>,
    /// Whether the reader handle was dropped.
    pub(super) dropped: bool,
    /// The task that is waiting to read.
    pub(super) reader: Option<Waker>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum StreamEnd {
    Finished,
    Reset(ResetCode),
}

/// The direction in which we write.
#[derive(Debug)]
pub(super) struct WriteHalf {
    queue: VecDeque<Bytes>,
    /// The number of bytes in `queue`.
    pub(super) queued: usize,
    /// How many more bytes the peer allows us to send.
    pub(super) credit: u32,
    pub(super) priority: i32,
    /// Whether the channel is in the send schedule.
    pub(super) is_scheduled: bool,
    /// How far closing this direction has progressed.
    pub(super) end: WriteEnd,
    /// Set when the peer has stopped reading.
    pub(super) stopped: Option<ResetCode>,
    /// Whether the writer handle was dropped.
    pub(super) dropped: bool,
    pub(super) delivery: Delivery,
    /// The task that is waiting to write.
    pub(super) writer: Option<Waker>,
    /// Whether the writer is blocked on session capacity, rather than only on channel credit.
    pub(super) is_blocked: bool,
    /// The task that is waiting for the peer to stop reading.
    pub(super) stop_watcher: Option<Waker>,
    /// The task that is waiting for the peer to receive the whole stream.
    pub(super) delivery_watcher: Option<Waker>,
}

/// The progress of closing the outgoing direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteEnd {
    Open,
    /// The writer has finished, but not everything has been sent yet.
    Finishing,
    /// The stream was reset, and the reset frame has not been sent yet.
    Resetting(ResetCode),
    /// The last frame was sent.
    Sent,
}

/// Tracks whether the peer has received the whole stream, for a task that waits for delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// No task is waiting.
    Unwatched,
    /// A task is waiting, and the end of the stream has not been sent yet.
    Watched,
    /// The end of the stream was sent before the ping with this number, whose reply is pending.
    AwaitingPong(u64),
    /// The peer has received everything, or never will.
    Done,
}

// === impl ChannelState ===

impl ChannelState {
    /// Creates a channel on which the peer may send `peer_credit` bytes, and we may send `credit` bytes.
    pub(super) fn new(peer_credit: u32, credit: u32) -> Self {
        let incoming = ReadHalf {
            unread: BytesMut::new(),
            peer_credit,
            ungranted: 0,
            end: None,
            stopped: false,
            stop: None,
            dropped: false,
            reader: None,
        };
        let outgoing = WriteHalf {
            queue: VecDeque::new(),
            queued: 0,
            credit,
            priority: 0,
            is_scheduled: false,
            end: WriteEnd::Open,
            stopped: None,
            dropped: false,
            delivery: Delivery::Unwatched,
            writer: None,
            is_blocked: false,
            stop_watcher: None,
            delivery_watcher: None,
        };
        Self { incoming, outgoing, has_pending_control: false }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.incoming.end.is_some() && self.outgoing.end == WriteEnd::Sent
    }

    /// Whether the reader or the writer still exists, or has yet to be returned by `accept`.
    pub(super) const fn has_handles(&self) -> bool {
        !(self.incoming.dropped && self.outgoing.dropped)
    }

    /// Moves the wakers of all tasks waiting on this channel into `woken`.
    pub(super) fn wake(&mut self, woken: &mut Vec<Waker>) {
        woken.extend(self.incoming.reader.take());
        self.outgoing.wake(woken);
    }
}

impl ReadHalf {
    #[cfg(any(test, feature = "__fuzzing"))]
    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.len()
    }

    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Moves up to `limit` bytes into `buffer`.
    pub(super) fn take(&mut self, buffer: &mut BytesMut, limit: usize) -> usize {
        let length = self.unread.len().min(limit);
        if length == 0 {
            return 0;
        }
        if buffer.is_empty() && length == self.unread.len() && length >= ZERO_COPY_BYTES_MIN {
            *buffer = std::mem::take(&mut self.unread);
            return length;
        }
        buffer.extend_from_slice(&self.unread[..length]);
        self.unread.advance(length);
        if self.unread.is_empty() && self.unread.capacity() > ZERO_COPY_BYTES_MIN {
            self.unread = BytesMut::new();
        }
        length
    }

    /// Discards the unread bytes, and returns their count.
    pub(super) fn clear(&mut self) -> usize {
        std::mem::take(&mut self.unread).len()
    }
}

impl WriteHalf {
    pub(super) fn put(&mut self, bytes: Bytes) {
        self.queued += bytes.len();
        self.queue.push_back(bytes);
    }

    /// Moves `length` bytes into `batch`. At least that many must be queued.
    pub(super) fn take(&mut self, batch: &mut Batch, mut length: usize) {
        self.queued -= length;
        while let Some(front) = self.queue.front_mut().filter(|_| length > 0) {
            if length < front.len() {
                batch.put_payload(front.split_to(length));
                return;
            }
            length -= front.len();
            batch.put_payload(std::mem::take(front));
            self.queue.pop_front();
        }
    }

    /// Discards the unsent bytes, and returns their count.
    pub(super) fn clear(&mut self) -> usize {
        self.queue = VecDeque::new();
        std::mem::take(&mut self.queued)
    }

    pub(super) fn wake(&mut self, woken: &mut Vec<Waker>) {
        let waiting = [&mut self.writer, &mut self.stop_watcher, &mut self.delivery_watcher];
        woken.extend(waiting.into_iter().filter_map(Option::take));
    }
}
