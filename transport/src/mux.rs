//! A multiplexer that carries the channels of one side of a session over a byte stream. It is a sans-I/O
//! state machine: bytes go in and bytes come out, with no clock or socket.
//!
//! ```text
//! handles --open, read, write--> Mux --take--> Batch ~~~> receive --> Mux of the peer
//! ```
//!
//! `frame` defines the encoding. `reading` and `writing` implement the operations of channel handles.
//! `sending` produces and orders the output, and `receiving` validates and applies the peer's frames.

mod batch;
mod channel;
mod frame;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
#[cfg(test)]
mod golden;
mod handles;
mod hello;
mod message;
mod reading;
mod receiving;
mod schedule;
mod sending;
mod varint;
mod waiting;
mod writing;

use std::{
    collections::{BTreeMap, VecDeque},
    task::{Poll, Waker},
};

pub(crate) use self::{
    batch::Batch,
    handles::{MuxSession, Side},
    hello::{Hello, HelloError, Limits, get_plain, put_plain},
    message::{get_message, put_message},
};
use self::{
    channel::ChannelState,
    receiving::Inbox,
    sending::Outbox,
    waiting::{WaitId, WaitQueue, Waiter},
};
use crate::{CloseCode, SessionClosed};

/// The role of one side of a session. Channels opened by the dialer have even ids, those opened by the
/// acceptor have odd ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SideRole {
    Dialer = 0,
    Acceptor = 1,
}

#[derive(Debug)]
pub(crate) struct Mux {
    role: SideRole,
    /// The limits that we impose on the peer.
    ours: Limits,
    /// The limits that the peer imposes on us.
    theirs: Limits,
    channels: BTreeMap<u64, ChannelState>,
    /// The ids of the next channel that we open, and of the next that the peer opens.
    next: u64,
    next_peer: u64,
    /// The number of open channels, counted separately for the dialer and the acceptor.
    open: [u32; 2],
    /// Channels that the peer opened and we have not accepted yet.
    unaccepted: VecDeque<u64>,
    outbox: Outbox,
    inbox: Inbox,
    /// Why the session closed; `None` while it is open.
    ended: Option<SessionClosed>,
    /// Tasks waiting to open a channel, to accept one, or for the session to close.
    open_waiters: WaitQueue,
    accept_waiters: WaitQueue,
    close_waiters: WaitQueue,
    /// The last id assigned to a waiter.
    last_wait: WaitId,
    /// Tasks that are ready to make progress. The owner of this value wakes them.
    woken: Vec<Waker>,
}

// === impl Mux: the session ===

impl Mux {
    /// Creates a side that imposes the limits `ours` on the peer, and obeys the limits `theirs`. It buffers
    /// at most `queued_max` unsent bytes, plus `TURN_BYTES` (one round-robin turn) per channel.
    pub(crate) fn new(role: SideRole, ours: Limits, theirs: Limits, queued_max: usize) -> Self {
        let (next, next_peer) = match role {
            SideRole::Dialer => (0, 1),
            SideRole::Acceptor => (1, 0),
        };
        Self {
            role,
            ours,
            theirs,
            channels: BTreeMap::new(),
            next,
            next_peer,
            open: [0, 0],
            unaccepted: VecDeque::new(),
            outbox: Outbox::new(theirs.session_window, queued_max),
            inbox: Inbox::new(ours.session_window),
            ended: None,
            open_waiters: WaitQueue::default(),
            accept_waiters: WaitQueue::default(),
            close_waiters: WaitQueue::default(),
            last_wait: WaitId::default(),
            woken: Vec::new(),
        }
    }

    pub(crate) const fn ended(&self) -> Option<&SessionClosed> {
        self.ended.as_ref()
    }

    /// Whether the session is open, with nothing to send and no task to wake.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.ended.is_none() && self.woken.is_empty() && !self.has_output()
    }

    /// Takes the wakers of the tasks that are ready, for the caller to wake.
    pub(crate) fn take_woken(&mut self) -> Vec<Waker> {
        // If no task is ready, leave the list in place, so that it keeps its allocation.
        if self.woken.is_empty() { Vec::new() } else { std::mem::take(&mut self.woken) }
    }

    /// Like [`take_woken`](Self::take_woken), but moves the wakers into the caller's list to avoid an
    /// allocation.
    pub(crate) fn move_woken(&mut self, to: &mut Vec<Waker>) {
        to.append(&mut self.woken);
    }

    /// Allocates the id for a new waiter: to open a channel, to accept one, or for the session to close.
    const fn begin_wait(&mut self) -> WaitId {
        self.last_wait.0 += 1;
        self.last_wait
    }

    /// Drops a waiter's waker, which would otherwise keep its task's memory alive.
    fn end_wait(&mut self, id: WaitId) {
        for waiting in [&mut self.open_waiters, &mut self.accept_waiters, &mut self.close_waiters] {
            waiting.forget(id);
        }
    }

    fn poll_open(&mut self, waiter: Waiter<'_>) -> Poll<Result<u64, SessionClosed>> {
        if let Some(ended) = &self.ended {
            return Poll::Ready(Err(ended.clone()));
        }
        if self.open[self.role as usize] >= self.theirs.channels_max {
            return self.open_waiters.wait(waiter);
        }
        let id = self.next;
        self.next += 2;
        self.open[self.role as usize] += 1;
        self.channels.insert(id, self.new_channel());
        Poll::Ready(Ok(id))
    }

    fn poll_accept(&mut self, waiter: Waiter<'_>) -> Poll<Result<u64, SessionClosed>> {
        match (self.unaccepted.pop_front(), &self.ended) {
            (Some(id), _) => Poll::Ready(Ok(id)),
            (None, Some(ended)) => Poll::Ready(Err(ended.clone())),
            (None, None) => self.accept_waiters.wait(waiter),
        }
    }

    fn poll_ended(&mut self, waiter: Waiter<'_>) -> Poll<SessionClosed> {
        match &self.ended {
            Some(ended) => Poll::Ready(ended.clone()),
            None => self.close_waiters.wait(waiter),
        }
    }

    /// Closes the session and notifies the peer. Unsent data is lost. A second call does nothing.
    pub(crate) fn close(&mut self, code: CloseCode, reason: &str) {
        if self.ended.is_none() {
            let reason = reason.to_owned();
            self.end(SessionClosed::Local { code, reason: reason.clone() });
            self.outbox.close = Some((code, reason));
        }
    }

    /// Closes the session without notifying the peer. A second call does nothing.
    pub(crate) fn end(&mut self, reason: SessionClosed) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(reason);
        self.outbox.clear();
        for waiting in [&mut self.open_waiters, &mut self.accept_waiters, &mut self.close_waiters] {
            waiting.wake(&mut self.woken);
        }
        for channel in self.channels.values_mut() {
            channel.outgoing.clear();
            channel.wake(&mut self.woken);
        }
    }

    fn new_channel(&self) -> ChannelState {
        ChannelState::new(self.ours.channel_window, self.theirs.channel_window)
    }

    fn session_error<T, E: From<SessionClosed>>(&self) -> Poll<Result<T, E>> {
        let ended = self.ended.clone();
        Poll::Ready(Err(ended
            .unwrap_or_else(|| SessionClosed::Transport("the channel is gone".to_owned()))
            .into()))
    }

    /// Handles one direction of a channel closing. Once both are closed, the side that opened the channel may
    /// open another.
    fn direction_ended(&mut self, id: u64) {
        if self.channels.get(&id).is_some_and(ChannelState::is_closed) {
            self.open[opener(id)] -= 1;
            if opener(id) == self.role as usize {
                self.open_waiters.wake(&mut self.woken);
            }
            self.remove_if_unused(id);
        }
    }

    fn remove_if_unused(&mut self, id: u64) {
        let is_finished = |channel: &ChannelState| channel.is_closed() || self.ended.is_some();
        if self.channels.get(&id).is_some_and(|channel| is_finished(channel) && !channel.has_handles()) {
            self.channels.remove(&id);
        }
    }
}

/// The role of the side that opened a channel, as an index into `open`.
fn opener(channel: u64) -> usize {
    usize::from(channel % 2 == 1)
}

#[cfg(any(test, feature = "__fuzzing"))]
impl Mux {
    /// Panics if the peer has made this side buffer more than the limits allow.
    fn assert_within_limits(&self) {
        let channels = || self.channels.values();
        let unread: usize = channels().map(|channel| channel.incoming.unread_bytes()).sum();
        let queued: usize = channels().map(|channel| channel.outgoing.queued).sum();
        let channel_window = usize::try_from(self.ours.channel_window).unwrap_or(usize::MAX);
        assert!(channels().all(|channel| channel.incoming.unread_bytes() <= channel_window));
        assert!(unread <= usize::try_from(self.ours.session_window).unwrap_or(usize::MAX));
        assert_eq!(queued, self.outbox.queued);
        let shared = channels().map(|channel| channel.outgoing.queued.saturating_sub(sending::TURN_BYTES));
        assert!(shared.sum::<usize>() <= self.outbox.queued_max);
        let theirs = self.open[1 - self.role as usize];
        assert!(theirs <= self.ours.channels_max);
        let queue_entries =
            self.outbox.control_queue.len() + self.outbox.blocked.len() + self.unaccepted.len();
        let channels_max = u64::from(self.ours.channels_max) + u64::from(self.theirs.channels_max);
        assert!(
            queue_entries as u64 <= 3 * channels_max,
            "{queue_entries} queue entries for {channels_max} channels"
        );
    }
}

#[cfg(test)]
mod tests;
