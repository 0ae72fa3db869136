//! Writing to channels, and round-robin scheduling of their output.

use std::{
    mem,
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;

use super::{
    Event, Machine,
    entry::{Entry, Eof, Stage},
};
use crate::qmux::{ChannelError, ChannelId, Message};

impl Machine {
    /// Takes all of `data`, or returns `Pending` if the previous write is not [`flushed`](Self::flushed) yet.
    /// The data is sent as one DATA message if it fits the peer's packet size and initial window.
    ///
    /// # Errors
    /// The channel is closed for writing, or the session has ended.
    pub fn write(&mut self, id: ChannelId, data: &mut Bytes) -> Poll<Result<(), ChannelError>> {
        let entry = ready!(self.writable(id))?;
        entry.must_not_split = entry.send_window.should_send_unsplit(data.len());
        entry.unsent = mem::take(data);
        self.send(id);
        Poll::Ready(Ok(()))
    }

    /// Copies as much of `data` as fits in one DATA message now, and returns the number of bytes. It accepts
    /// nothing beyond the window, so closing the channel loses no accepted data.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    pub fn write_from(&mut self, id: ChannelId, data: &[u8]) -> Poll<Result<usize, ChannelError>> {
        let entry = ready!(self.writable(id))?;
        let length = entry.send_window.next_data_length_unbuffered(data.len());
        entry.wants_window = length == 0 && !data.is_empty();
        if entry.wants_window {
            return Poll::Pending;
        }
        entry.unsent = Bytes::copy_from_slice(&data[..length]);
        self.send(id);
        Poll::Ready(Ok(length))
    }

    /// Polls until everything written to a channel is in the output.
    ///
    /// # Errors
    /// The channel or the session ended first.
    pub fn flushed(&self, id: ChannelId) -> Poll<Result<(), ChannelError>> {
        match self.channels.get(&id) {
            Some(entry) if !entry.unsent.is_empty() => self.pending(),
            Some(entry) if !entry.has_lost_data => Poll::Ready(Ok(())),
            Some(entry) if entry.stage != Stage::Closed => {
                Poll::Ready(Err(self.reason.clone().map_or(ChannelError::WriteClosed, ChannelError::from)))
            }
            _ => Poll::Ready(Err(ChannelError::Closed)),
        }
    }

    /// Sends EOF after the rest of the last write.
    pub fn close_write(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        if entry.eof == Eof::NotRequested && self.reason.is_none() {
            entry.eof = Eof::AfterUnsent;
        }
        self.send(id);
    }

    /// Discards the rest of the last write, and sends EOF.
    pub fn abort_write(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        entry.discard_unsent();
        self.close_write(id);
    }

    /// Takes the outgoing bytes, which are always complete messages. Call this only after the bytes from the
    /// previous call are sent, because a full output is what applies backpressure to writers.
    pub fn take_output(&mut self) -> Bytes {
        let bytes = self.output.take();
        self.output_full_for = Duration::ZERO;
        while self.output.has_room_for_data()
            && let Some(id) = self.send_queue.pop_front()
        {
            if let Some(entry) = self.channels.get_mut(&id) {
                entry.is_queued = false;
                self.send_packet(id);
                self.send(id);
            }
        }
        bytes
    }

    /// Whether [`take_output`](Self::take_output) has bytes.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Whether everything written to any channel has been taken from the output.
    pub fn is_flushed(&self) -> bool {
        !self.has_output() && !self.has_unsent()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.channels.values().any(|entry| !entry.unsent.is_empty())
    }

    fn writable(&mut self, id: ChannelId) -> Poll<Result<&mut Entry, ChannelError>> {
        let entry = self.channels.get_mut(&id).ok_or(ChannelError::Closed)?;
        Poll::Ready(match (entry.stage, &self.reason) {
            _ if entry.eof != Eof::NotRequested => Err(ChannelError::WriteClosed),
            (Stage::Closed | Stage::Refused, _) => Err(ChannelError::Closed),
            (_, Some(reason)) => Err(reason.clone().into()),
            (Stage::Open { .. }, None) if entry.unsent.is_empty() => Ok(entry),
            (Stage::Open { .. } | Stage::Opening { .. }, None) => return Poll::Pending,
        })
    }

    /// Sends what a channel may send now: data, then EOF, then CLOSE.
    pub(super) fn send(&mut self, id: ChannelId) {
        while self.send_queue.is_empty() && self.output.has_room_for_data() && self.send_packet(id) {}
        let Some(entry) = self.channels.get_mut(&id).filter(|_| !self.is_terminated) else { return };
        let Stage::Open { remote } = entry.stage else { return };
        if !entry.unsent.is_empty() {
            if entry.send_window.next_data_length(entry.unsent.len(), entry.must_not_split) == 0 {
                self.has_pending_timer = true;
            } else if !mem::replace(&mut entry.is_queued, true) {
                self.send_queue.push_back(id);
            }
            return;
        }
        // Send EOF before CLOSE, because a qtalk-js reader hangs otherwise.
        if entry.eof == Eof::AfterUnsent {
            entry.eof = Eof::Sent;
            self.output.control(Message::Eof { recipient: remote });
        }
        if entry.is_released {
            if entry.eof == Eof::Sent {
                self.output.control(Message::Close { recipient: remote });
            }
            self.free_channel(id);
        }
    }

    /// Sends one DATA message if the window allows it. Returns true if a message was sent and more data
    /// remains.
    fn send_packet(&mut self, id: ChannelId) -> bool {
        let Some(entry) = self.channels.get_mut(&id) else { return false };
        let Stage::Open { remote } = entry.stage else { return false };
        let length = entry.send_window.next_data_length(entry.unsent.len(), entry.must_not_split);
        if length == 0 {
            return false;
        }
        entry.send_window.spend(length);
        entry.blocked_for = Duration::ZERO;
        self.output.data(remote, &entry.unsent.split_to(length as usize));
        if entry.unsent.is_empty() {
            self.events.push_back(Event::Writable(id));
        }
        !entry.unsent.is_empty()
    }
}
