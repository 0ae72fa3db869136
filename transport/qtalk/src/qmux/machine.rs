//! One side of a session as a pure state machine: its state, and the life of sessions and channels.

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

/// One side of a session of qtalk's qmux, without I/O and without a clock.
///
/// Its owner passes the peer's bytes to [`receive`](Self::receive), sends what
/// [`take_output`](Self::take_output) returns, and reports time with [`elapse`](Self::elapse). After
/// each method, the owner takes all [events](Self::next_event). A method that returns
/// [`Poll::Pending`] is worth another try after an event for its channel.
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
    /// The payload that is arriving was counted in the window of a channel.
    is_payload_counted: bool,
    output: Output,
    events: VecDeque<Event>,
    ids: Ids,
    pool: Pool,
    channels: IdMap<Entry>,
    /// How many of `channels` this side opened.
    opened_here: usize,
    /// The channels for which the peer still owes a CLOSE.
    unclosed: u64,
    unaccepted: VecDeque<ChannelId>,
    /// The channels that wait for room in the output, in the order of their turns.
    turns: VecDeque<ChannelId>,
    /// Something waits that `elapse` has to look at.
    has_waits: bool,
    /// How long channels have waited since the program last asked for one.
    unaccepted_for: Duration,
    /// How long the output has had no room for replies.
    unread_for: Duration,
    reason: Option<SessionError>,
    /// No more messages are received or made. A session that is only shut down still sends its data.
    is_over: bool,
}

/// A change that the program may be waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// [`Machine::accept`] has a channel.
    Incoming,
    /// [`Machine::read`] has data or the end.
    Readable(ChannelId),
    /// [`Machine::opened`] or [`Machine::flushed`] has an answer, or window has come for a write.
    Writable(ChannelId),
    /// The peer closed the channel. Nothing waits on it any longer.
    Closed(ChannelId),
    /// The session ended. Nothing waits any longer.
    Ended,
}

// === impl Machine ===

impl Machine {
    /// Begins a session. The protocol has no handshake, and both sides are alike.
    pub fn new(config: Config) -> Self {
        Self {
            decoder: Decoder::default(),
            is_payload_counted: false,
            output: Output::default(),
            events: VecDeque::new(),
            ids: Ids::default(),
            pool: Pool::new(&config),
            channels: IdMap::default(),
            opened_here: 0,
            unclosed: 0,
            unaccepted: VecDeque::new(),
            turns: VecDeque::new(),
            has_waits: false,
            unaccepted_for: Duration::ZERO,
            unread_for: Duration::ZERO,
            reason: None,
            is_over: false,
            config,
        }
    }

    /// Takes the oldest event.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Sends OPEN. The program has to [`close`](Self::close) the channel, even if the peer refuses it.
    ///
    /// # Errors
    /// [`SessionError::TooManyChannels`], or the session has ended.
    pub fn open(&mut self) -> Result<ChannelId, SessionError> {
        self.check_running()?;
        if self.opened_here >= self.config.channels_max || !self.output.has_room_for_control() {
            return Err(SessionError::TooManyChannels);
        }
        let id = self.ids.next(|id| self.channels.contains_key(&id));
        let window = self.pool.lend(self.channels.len());
        let packet_max = window.packet_max();
        self.output.control(Message::Open { sender: id.0, window: window.size(), packet_max });
        self.channels.insert(id, Entry::new(Stage::Opening { has_peer_closed: false }, window));
        self.opened_here += 1;
        Ok(id)
    }

    /// Says whether the peer has confirmed a channel.
    ///
    /// # Errors
    /// [`SessionError::Refused`], or the session ended before the answer.
    pub fn opened(&self, id: ChannelId) -> Poll<Result<(), SessionError>> {
        match self.channels.get(&id).map(|entry| entry.stage) {
            Some(Stage::Open { .. } | Stage::Closed) => Poll::Ready(Ok(())),
            Some(Stage::Refused) | None => Poll::Ready(Err(SessionError::Refused)),
            Some(Stage::Opening { .. }) => self.pending(),
        }
    }

    /// Takes the oldest channel that the peer opened. The program has to [`close`](Self::close) it.
    ///
    /// # Errors
    /// The session has ended, and no channel is left.
    pub fn accept(&mut self) -> Poll<Result<ChannelId, SessionError>> {
        self.unaccepted_for = Duration::ZERO;
        self.unaccepted.pop_front().map_or_else(|| self.pending(), |id| Poll::Ready(Ok(id)))
    }

    /// Sends the rest of the last write, EOF and CLOSE, and then forgets the channel. The machine
    /// waits neither for the peer's CLOSE nor for an answer to OPEN.
    pub fn close(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        if self.is_over || !matches!(entry.stage, Stage::Open { .. }) {
            return self.forget(id);
        }
        entry.is_released = true;
        self.close_write(id);
        self.close_read(id);
    }

    /// Whether a channel is closed by either side, or by the end of the session.
    pub fn is_closed(&self, id: ChannelId) -> bool {
        self.reason.is_some()
            || self.channels.get(&id).is_none_or(|entry| entry.is_released || !entry.listens())
    }

    /// Ends the session for the program, but goes on sending what was written. Channels that are
    /// still open get no EOF, so that the peer does not take them for complete. The owner closes the
    /// byte stream when the machine [`is_flushed`](Self::is_flushed).
    pub fn shut_down(&mut self) {
        self.close_unaccepted();
        if self.reason.is_none() {
            self.reason = Some(SessionError::Closed);
            self.events.push_back(Event::Ended);
        }
    }

    /// Ends the session, because the byte stream ended or failed. What has arrived can still be
    /// accepted and read.
    pub fn end(&mut self, reason: SessionError) {
        if mem::replace(&mut self.is_over, true) {
            return;
        }
        let mut loses_data = self.has_unsent();
        if matches!(reason, SessionError::Protocol(_) | SessionError::Stalled) {
            loses_data |= !mem::take(&mut self.output).is_empty();
            self.close_unaccepted();
        }
        // A shutdown that loses data did not succeed.
        if self.reason.is_none() || loses_data {
            self.reason = Some(reason);
        }
        self.turns.clear();
        self.channels.values_mut().for_each(Entry::lose_unsent);
        self.events.push_back(Event::Ended);
    }

    /// Why the session ended, if it did.
    pub const fn reason(&self) -> Option<&SessionError> {
        self.reason.as_ref()
    }

    /// Whether the peer has sent CLOSE for every channel. It has then received all data that it wants.
    pub const fn is_settled(&self) -> bool {
        self.unclosed == 0
    }

    fn check_running(&self) -> Result<(), SessionError> {
        self.reason.clone().map_or(Ok(()), Err)
    }

    /// Nothing waits on a session that has ended.
    fn pending<T, E: From<SessionError>>(&self) -> Poll<Result<T, E>> {
        self.check_running()?;
        Poll::Pending
    }

    fn close_unaccepted(&mut self) {
        while let Some(id) = self.unaccepted.pop_front() {
            self.close(id);
        }
    }

    fn forget(&mut self, id: ChannelId) {
        let Some(entry) = self.channels.remove(&id) else { return };
        self.opened_here -= usize::from(entry.is_opened_here);
        self.pool.take_back(&entry.receive_window);
    }
}
