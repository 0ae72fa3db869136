//! One channel as one side sees it: the incoming direction and the outgoing one.

use std::{collections::VecDeque, task::Waker};

use bytes::{Buf, Bytes, BytesMut};

use super::batch::Batch;
use crate::ResetCode;

/// A read that takes everything gets the buffer itself from this length on, in bytes. Fewer bytes are
/// copied, so that the reader keeps the buffer that it has.
const HANDED_OVER_MIN: usize = 4096;

#[derive(Debug)]
pub(super) struct ChannelState {
    pub(super) incoming: ReadHalf,
    pub(super) outgoing: WriteHalf,
    /// Whether the channel waits to send what `ReadHalf::stop`, `ReadHalf::ungranted` and
    /// `WriteHalf::reset` say.
    pub(super) has_notice: bool,
}

/// The direction in which the peer writes.
#[derive(Debug)]
pub(super) struct ReadHalf {
    unread: BytesMut,
    /// How many more bytes the peer may send.
    pub(super) allowed: u32,
    /// Bytes that were read, but for which the peer has not got new credit yet.
    pub(super) ungranted: u32,
    pub(super) end: Option<StreamEnd>,
    pub(super) stopped: bool,
    /// The code with which the peer is still to be stopped.
    pub(super) stop: Option<ResetCode>,
    pub(super) dropped: bool,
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
    pub(super) queued: usize,
    /// How many more bytes the peer has room for.
    pub(super) credit: u32,
    pub(super) priority: i32,
    /// Whether the schedule has the channel.
    pub(super) is_scheduled: bool,
    pub(super) end: WriteEnd,
    /// The peer reads no more.
    pub(super) stopped: Option<ResetCode>,
    pub(super) dropped: bool,
    pub(super) delivery: Delivery,
    pub(super) writer: Option<Waker>,
    /// Whether the writer waits for room in the session, and not only for credit of the channel.
    pub(super) is_blocked: bool,
    pub(super) stop_watcher: Option<Waker>,
    pub(super) delivery_watcher: Option<Waker>,
}

/// How far the end of what we write has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteEnd {
    Open,
    /// Everything is written, but not sent yet.
    Finishing,
    /// The stream was given up, and the peer is still to be told.
    Resetting(ResetCode),
    /// The last frame was sent.
    Sent,
}

/// Whether the peer has everything, for somebody who waits until it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// Nobody waits.
    Unwatched,
    /// Somebody waits, and the end was not sent yet.
    Wanted,
    /// The end was sent before the ping of this number, whose answer is awaited.
    Asked(u64),
    /// The peer has everything, or never will.
    Over,
}

// === impl ChannelState ===

impl ChannelState {
    /// A channel on which the peer may send `allowed` bytes, and we may send `credit`.
    pub(super) fn new(allowed: u32, credit: u32) -> Self {
        let incoming = ReadHalf {
            unread: BytesMut::new(),
            allowed,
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
        Self { incoming, outgoing, has_notice: false }
    }

    pub(super) fn is_over(&self) -> bool {
        self.incoming.end.is_some() && self.outgoing.end == WriteEnd::Sent
    }

    /// Whether somebody holds a handle of the channel, or will get one.
    pub(super) const fn is_held(&self) -> bool {
        !(self.incoming.dropped && self.outgoing.dropped)
    }

    /// Moves out everybody who waits for this channel.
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
        if buffer.is_empty() && length == self.unread.len() && length >= HANDED_OVER_MIN {
            *buffer = std::mem::take(&mut self.unread);
            return length;
        }
        buffer.extend_from_slice(&self.unread[..length]);
        self.unread.advance(length);
        if self.unread.is_empty() && self.unread.capacity() > HANDED_OVER_MIN {
            self.unread = BytesMut::new();
        }
        length
    }

    /// Drops what nobody will read, and returns how much it was.
    pub(super) fn clear(&mut self) -> usize {
        std::mem::take(&mut self.unread).len()
    }
}

impl WriteHalf {
    pub(super) fn put(&mut self, bytes: Bytes) {
        self.queued += bytes.len();
        self.queue.push_back(bytes);
    }

    /// Moves `length` bytes into `batch`: no more than are queued.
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

    /// Drops what was not sent, and returns how much it was.
    pub(super) fn clear(&mut self) -> usize {
        self.queue = VecDeque::new();
        std::mem::take(&mut self.queued)
    }

    pub(super) fn wake(&mut self, woken: &mut Vec<Waker>) {
        let waiting = [&mut self.writer, &mut self.stop_watcher, &mut self.delivery_watcher];
        woken.extend(waiting.into_iter().filter_map(Option::take));
    }
}
