//! The sans-I/O state machine for one side of a session: its state, and the lifecycle of sessions and
//! channels.

mod entry;
mod input;
mod output;
mod reading;
mod waiting;
mod writing;

use std::{collections::VecDeque, mem, task::Poll, time::Duration};

use self::{
    entry::{Entry, Stage},
    output::Output,
};
use super::{
    ChannelId, Decoder, Message, SessionError,
    ids::{IdMap, Ids},
    window::Pool,
};
use crate::Config;

/// A sans-I/O state machine for one side of a qmux session.
///
/// The caller passes incoming bytes to [`receive`](Self::receive), sends the bytes from
/// [`take_output`](Self::take_output), and advances time with [`elapse`](Self::elapse). After each method
/// call, it should drain the [events](Self::next_event). If a method returns [`Poll::Pending`], retry it
/// after an event for its channel.
///
/// ```
/// use std::task::Poll;
///
/// use qmesh_qtalk::{Config, qmux::Machine};
///
/// let (mut left, mut right) = (Machine::new(Config::default()), Machine::new(Config::default()));
/// let opened = left.open()?;
/// right.receive(&left.take_output());
/// left.receive(&right.take_output());
/// assert!(left.write(opened, &mut "hello".into())?.is_ready());
/// right.receive(&left.take_output());
///
/// let Poll::Ready(accepted) = right.accept()? else { panic!("OPEN has arrived") };
/// assert_eq!(right.read(accepted)?, Poll::Ready(Some("hello".into())));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Machine {
    config: Config,
    decoder: Decoder,
    /// Whether the payload of the current DATA message was deducted from a channel's receive window. If not,
    /// the payload is discarded.
    is_payload_charged: bool,
    output: Output,
    events: VecDeque<Event>,
    ids: Ids,
    /// The memory that the receive windows of all channels share.
    pool: Pool,
    channels: IdMap<Entry>,
    /// How many of `channels` this side opened.
    opened_here: usize,
    /// The number of channels for which the peer has yet to send CLOSE.
    awaiting_peer_close: u64,
    /// Incoming channels that are waiting for `accept`, oldest first.
    unaccepted: VecDeque<ChannelId>,
    /// Channels waiting for space in the output, in round-robin order.
    send_queue: VecDeque<ChannelId>,
    /// Whether a timer is pending, so that `elapse` has work to do.
    has_pending_timer: bool,
    /// How long channels have been queued since the application last called `accept`.
    unaccepted_for: Duration,
    /// How long the output has been too full to accept more control messages.
    output_full_for: Duration,
    /// Why the session ended, or `None` while it is open.
    reason: Option<SessionError>,
    /// Whether the session has stopped receiving and generating messages. `shut_down` does not set this flag,
    /// because queued data is still sent.
    is_terminated: bool,
}

/// A state change that the application may be waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// [`Machine::accept`] is ready.
    Incoming,
    /// [`Machine::read`] can return data or EOF.
    Readable(ChannelId),
    /// [`Machine::opened`] or [`Machine::flushed`] is ready, or the send window has grown.
    Writable(ChannelId),
    /// The peer closed the channel. Operations on it no longer block.
    Closed(ChannelId),
    /// The session ended. No operation blocks after this.
    Ended,
}

// === impl Machine ===

impl Machine {
    /// Creates a session. The protocol is symmetric and has no handshake.
    pub fn new(config: Config) -> Self {
        Self {
            decoder: Decoder::default(),
            is_payload_charged: false,
            output: Output::default(),
            events: VecDeque::new(),
            ids: Ids::default(),
            pool: Pool::new(&config),
            channels: IdMap::default(),
            opened_here: 0,
            awaiting_peer_close: 0,
            unaccepted: VecDeque::new(),
            send_queue: VecDeque::new(),
            has_pending_timer: false,
            unaccepted_for: Duration::ZERO,
            output_full_for: Duration::ZERO,
            reason: None,
            is_terminated: false,
            config,
        }
    }

    /// Pops the oldest event.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Sends OPEN. The caller must [`close`](Self::close) the channel, even if the peer rejects it.
    ///
    /// # Errors
    /// [`SessionError::TooManyChannels`], or the session has ended.
    pub fn open(&mut self) -> Result<ChannelId, SessionError> {
        self.check_running()?;
        if self.opened_here >= self.config.channels_max || !self.output.has_room_for_control() {
            return Err(SessionError::TooManyChannels);
        }
        let id = self.ids.next(|id| self.channels.contains_key(&id));
        let window = self.pool.allocate(self.channels.len());
        let packet_max = window.packet_max();
        self.output.control(Message::Open { sender: id.0, window: window.size(), packet_max });
        self.channels.insert(id, Entry::new(Stage::Opening { has_peer_closed: false }, window));
        self.opened_here += 1;
        Ok(id)
    }

    /// Polls for the peer's confirmation of a channel.
    ///
    /// # Errors
    /// [`SessionError::Refused`], or the session ended before the peer responded.
    pub fn opened(&self, id: ChannelId) -> Poll<Result<(), SessionError>> {
        match self.channels.get(&id).map(|entry| entry.stage) {
            Some(Stage::Open { .. } | Stage::Closed) => Poll::Ready(Ok(())),
            Some(Stage::Refused) | None => Poll::Ready(Err(SessionError::Refused)),
            Some(Stage::Opening { .. }) => self.pending(),
        }
    }

    /// Accepts the oldest incoming channel. The caller must [`close`](Self::close) it.
    ///
    /// # Errors
    /// The session has ended, and no channel is left.
    pub fn accept(&mut self) -> Poll<Result<ChannelId, SessionError>> {
        self.unaccepted_for = Duration::ZERO;
        self.unaccepted.pop_front().map_or_else(|| self.pending(), |id| Poll::Ready(Ok(id)))
    }

    /// Sends the rest of the last write, EOF and CLOSE, and then frees the channel. It does not wait for the
    /// peer's CLOSE or for a response to OPEN.
    pub fn close(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        if self.is_terminated || !matches!(entry.stage, Stage::Open { .. }) {
            return self.free_channel(id);
        }
        entry.is_released = true;
        self.close_write(id);
        self.close_read(id);
    }

    /// Whether a channel is closed by either side, or by the end of the session.
    pub fn is_closed(&self, id: ChannelId) -> bool {
        self.reason.is_some()
            || self.channels.get(&id).is_none_or(|entry| entry.is_released || !entry.accepts_input())
    }

    /// Shuts the session down, but continues to send data that was already written. Open channels get no EOF,
    /// so that the peer does not mistake them for complete. The caller should close the byte stream once the
    /// machine [`is_flushed`](Self::is_flushed).
    pub fn shut_down(&mut self) {
        self.close_unaccepted();
        if self.reason.is_none() {
            self.reason = Some(SessionError::Closed);
            self.events.push_back(Event::Ended);
        }
    }

    /// Ends the session after the byte stream has ended or failed. Channels and data already received can
    /// still be accepted and read.
    pub fn end(&mut self, reason: SessionError) {
        if mem::replace(&mut self.is_terminated, true) {
            return;
        }
        let mut loses_data = self.has_unsent();
        if matches!(reason, SessionError::Protocol(_) | SessionError::Stalled) {
            loses_data |= !mem::take(&mut self.output).is_empty();
            self.close_unaccepted();
        }
        // A shutdown that loses data is reported as a failure.
        if self.reason.is_none() || loses_data {
            self.reason = Some(reason);
        }
        self.send_queue.clear();
        self.channels.values_mut().for_each(Entry::discard_unsent);
        self.events.push_back(Event::Ended);
    }

    /// Returns the reason why the session ended, or `None` while it is open.
    pub const fn reason(&self) -> Option<&SessionError> {
        self.reason.as_ref()
    }

    /// Whether the peer has sent CLOSE for every channel. If so, the peer needs no more data from this side.
    pub const fn is_settled(&self) -> bool {
        self.awaiting_peer_close == 0
    }

    fn check_running(&self) -> Result<(), SessionError> {
        self.reason.clone().map_or(Ok(()), Err)
    }

    /// Returns `Pending`, or an error if the session has ended.
    fn pending<T, E: From<SessionError>>(&self) -> Poll<Result<T, E>> {
        self.check_running()?;
        Poll::Pending
    }

    fn close_unaccepted(&mut self) {
        while let Some(id) = self.unaccepted.pop_front() {
            self.close(id);
        }
    }

    fn free_channel(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.remove(&id) else { return };
        self.opened_here -= usize::from(entry.is_opened_here);
        self.pool.reclaim(&entry.receive_window);
    }
}
