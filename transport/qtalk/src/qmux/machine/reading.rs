//! Reading from channels, and replenishing the peer's window.

use std::{
    mem,
    task::{Poll, ready},
};

use bytes::{BufMut, Bytes};

use super::{
    Machine,
    entry::{Entry, Stage},
};
use crate::qmux::{ChannelError, ChannelId, Message};

impl Machine {
    /// Returns all buffered data, or `None` after the peer's EOF or CLOSE.
    ///
    /// # Errors
    /// All data has been read, and the session ended before the channel did.
    pub fn read(&mut self, id: ChannelId) -> Poll<Result<Option<Bytes>, ChannelError>> {
        let Some(entry) = ready!(self.readable(id))? else { return Poll::Ready(Ok(None)) };
        let bytes = Bytes::from(Vec::from(mem::take(&mut entry.unread)));
        self.on_consumed(id, bytes.len());
        Poll::Ready(Ok(Some(bytes)))
    }

    /// Copies data into `buffer`. Copies nothing after the peer's EOF or CLOSE.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub fn read_into(&mut self, id: ChannelId, buffer: &mut impl BufMut) -> Poll<Result<(), ChannelError>> {
        let Some(entry) = ready!(self.readable(id))? else { return Poll::Ready(Ok(())) };
        let (front, _) = entry.unread.as_slices();
        let length = front.len().min(buffer.remaining_mut());
        buffer.put_slice(&front[..length]);
        entry.unread.drain(..length);
        self.on_consumed(id, length);
        Poll::Ready(Ok(()))
    }

    /// Discards buffered and future data. The peer is not notified and its window is still replenished, so it
    /// can finish its write and read the response.
    pub fn close_read(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        entry.discards_input = true;
        let length = mem::take(&mut entry.unread).len();
        self.on_consumed(id, length);
    }

    /// Returns the channel if it has data, or `None` at EOF.
    fn readable(&mut self, id: ChannelId) -> Poll<Result<Option<&mut Entry>, ChannelError>> {
        match self.channels.get_mut(&id) {
            Some(entry) if !entry.unread.is_empty() => Poll::Ready(Ok(Some(entry))),
            Some(entry) if entry.has_received_eof || entry.discards_input => Poll::Ready(Ok(None)),
            Some(entry) if entry.stage != Stage::Refused => match &self.reason {
                Some(reason) => Poll::Ready(Err(reason.clone().into())),
                None => Poll::Pending,
            },
            _ => Poll::Ready(Err(ChannelError::Closed)),
        }
    }

    /// Records that the application consumed `bytes`, and replenishes the window if the peer may be blocked
    /// on it. Otherwise the window is replenished later, by `elapse`, so a short call needs no WINDOW_ADJUST
    /// at all.
    pub(super) fn on_consumed(&mut self, id: ChannelId, bytes: usize) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        entry.receive_window.consume(bytes);
        if entry.receive_window.needs_adjust() {
            self.replenish_window(id);
        } else {
            self.has_pending_timer |= entry.receive_window.uncredited() > 0;
        }
    }

    pub(super) fn replenish_window(&mut self, id: ChannelId) {
        if let Some(entry) = self.channels.get_mut(&id)
            && let Stage::Open { remote } = entry.stage
            && entry.receive_window.uncredited() > 0
            && !self.is_terminated
        {
            let bytes = entry.receive_window.refill(&mut self.pool);
            self.output.control(Message::WindowAdjust { recipient: remote, bytes });
        }
    }
}
