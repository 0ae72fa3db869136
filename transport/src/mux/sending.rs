//! Produces a side's output: short control frames first, then channel data. Channels take turns of up to
//! `TURN_BYTES` each.

use std::collections::{BTreeSet, VecDeque};

use super::{
    Batch, Mux,
    channel::{Delivery, WriteEnd},
    frame::Header,
    schedule::Schedule,
};
use crate::CloseCode;

/// Maximum number of bytes that a channel sends in one turn.
pub(super) const TURN_BYTES: usize = 16 << 10;

/// The pending output and the session's send window.
#[derive(Debug)]
pub(super) struct Outbox {
    /// Channels that have data or an end of stream to send.
    pub(super) schedule: Schedule,
    /// Channels that have a control frame to send: new credit, a stop or a reset.
    pub(super) control_queue: VecDeque<u64>,
    /// The number of unsent bytes across all channels, and its limit.
    pub(super) queued: usize,
    pub(super) queued_max: usize,
    /// How many more bytes the peer allows us to send, across all channels.
    pub(super) credit: u32,
    /// Channels whose writers are blocked on `queued` or `credit`.
    pub(super) blocked: BTreeSet<u64>,
    pub(super) pings: Pings,
    /// The code and reason of a close frame that has not been sent yet.
    pub(super) close: Option<(CloseCode, String)>,
}

/// Ping state. The answer to a ping shows that the peer is alive and has received everything sent before the
/// ping.
#[derive(Debug, Default)]
pub(super) struct Pings {
    /// Whether a ping needs to be sent.
    pub(super) is_due: bool,
    /// The number of the last ping that was sent.
    pub(super) sent: u64,
    /// The number of the last ping that was answered.
    pub(super) answered: u64,
    /// The number of the peer's last ping, if we still have to answer it.
    pub(super) unanswered: Option<u64>,
    /// Pairs of a ping number and a channel. The answer to that ping confirms that the peer has received the
    /// channel's whole stream.
    pub(super) deliveries: BTreeSet<(u64, u64)>,
}

// === impl Outbox ===

impl Outbox {
    pub(super) fn new(credit: u32, queued_max: usize) -> Self {
        Self {
            schedule: Schedule::default(),
            control_queue: VecDeque::new(),
            queued: 0,
            queued_max,
            credit,
            blocked: BTreeSet::new(),
            pings: Pings::default(),
            close: None,
        }
    }

    /// How many more bytes the session accepts from a channel that already has `queued` bytes. Every channel
    /// may queue up to `TURN_BYTES` even if `queued_max` is reached; otherwise a few bulk channels would keep
    /// all others out of the schedule.
    pub(super) fn available_bytes(&self, queued: usize) -> usize {
        let credit = usize::try_from(self.credit).unwrap_or(usize::MAX);
        self.queued_max.saturating_sub(self.queued).max(TURN_BYTES.saturating_sub(queued)).min(credit)
    }

    /// Releases the capacity and credit of queued bytes that will not be sent.
    pub(super) fn release_unsent(&mut self, bytes: usize) {
        self.queued -= bytes;
        self.credit += u32::try_from(bytes).expect("queued bytes fit in the window");
    }

    pub(super) fn clear(&mut self) {
        *self = Self { pings: std::mem::take(&mut self.pings), ..Self::new(0, 0) };
        self.pings.is_due = false;
        self.pings.unanswered = None;
    }
}

// === impl Pings ===

impl Pings {
    /// Schedules a ping, and returns its number.
    pub(super) fn request_ping(&mut self) -> u64 {
        self.is_due = true;
        self.sent + 1
    }

    /// Schedules a ping to confirm that the peer has received everything sent on a channel.
    pub(super) fn confirm_delivery(&mut self, channel: u64) -> Delivery {
        let number = self.request_ping();
        self.deliveries.insert((number, channel));
        Delivery::AwaitingPong(number)
    }
}

// === impl Mux: sending ===

impl Mux {
    /// Whether [`take`](Self::take) would produce output.
    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        let outbox = &self.outbox;
        outbox.close.is_some()
            || outbox.pings.is_due
            || outbox.pings.unanswered.is_some()
            || !outbox.control_queue.is_empty()
            || !outbox.schedule.is_empty()
            || self.inbox.has_window_to_grant()
    }

    /// Schedules a liveness ping. Returns the number that the answer will carry.
    pub(crate) fn ping(&mut self) -> u64 {
        if self.ended.is_none() { self.outbox.pings.request_ping() } else { 0 }
    }

    /// The number of the last ping that the peer has answered.
    pub(crate) const fn answered(&self) -> u64 {
        self.outbox.pings.answered
    }

    /// Moves up to about `limit` bytes of pending output into `batch`.
    pub(crate) fn take(&mut self, batch: &mut Batch, limit: usize) {
        if !self.has_output() {
            return;
        }
        if let Some((code, reason)) = self.outbox.close.take() {
            batch.put_header(Header::Close { code, length: reason.len() as u64 });
            batch.put_payload(reason.into());
        }
        if self.ended.is_some() {
            return;
        }
        if let Some(number) = self.outbox.pings.unanswered.take() {
            batch.put_header(Header::Pong { number });
        }
        if let Some(bytes) = self.inbox.take_credit_grant() {
            // `Room` extends the peer's send window for the whole session.
            batch.put_header(Header::Room { bytes });
        }
        while let Some(id) = self.outbox.control_queue.pop_front() {
            self.take_control_frames(id, batch);
        }
        // Send the ping before this batch's data, because it confirms only the data of earlier batches.
        if std::mem::take(&mut self.outbox.pings.is_due) {
            self.outbox.pings.sent += 1;
            batch.put_header(Header::Ping { number: self.outbox.pings.sent });
        }
        while batch.len() < limit
            && let Some(turn) = self.outbox.schedule.next()
        {
            let is_only_sender = self.outbox.schedule.is_empty();
            let turn_bytes = if is_only_sender { TURN_BYTES.max(limit - batch.len()) } else { TURN_BYTES };
            self.take_data(turn.channel, turn.is_fresh, turn_bytes.min(limit), batch);
        }
        self.unblock();
    }

    fn take_control_frames(&mut self, id: u64, batch: &mut Batch) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        channel.has_pending_control = false;
        let incoming = &mut channel.incoming;
        if let Some(code) = incoming.stop.take().filter(|_| incoming.end.is_none()) {
            batch.put_header(Header::Stop { channel: id, code });
        }
        if incoming.has_credit_to_grant(self.ours.channel_window) {
            let bytes = std::mem::take(&mut incoming.ungranted);
            incoming.peer_credit += bytes;
            batch.put_header(Header::Credit { channel: id, bytes });
        }
        if let WriteEnd::Resetting(code) = channel.outgoing.end {
            channel.outgoing.end = WriteEnd::Sent;
            batch.put_header(Header::Reset { channel: id, code });
            self.direction_ended(id);
        }
    }

    fn take_data(&mut self, id: u64, is_fresh: bool, turn_bytes: usize, batch: &mut Batch) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        let outgoing = &mut channel.outgoing;
        outgoing.is_scheduled = false;
        let length = outgoing.queued.min(turn_bytes);
        let is_last = outgoing.end == WriteEnd::Finishing && length == outgoing.queued;
        if length > 0 || is_last {
            batch.put_header(Header::Data { channel: id, length: length as u64, is_last });
            outgoing.take(batch, length);
            self.outbox.queued -= length;
            if outgoing.is_blocked && outgoing.queued == 0 {
                self.woken.extend(outgoing.writer.take());
            }
        }
        if is_last {
            outgoing.end = WriteEnd::Sent;
            if outgoing.delivery == Delivery::Watched {
                outgoing.delivery = self.outbox.pings.confirm_delivery(id);
            }
            self.direction_ended(id);
        } else if outgoing.queued > 0 || is_fresh {
            // Requeue the channel even if it has sent everything. Otherwise a channel that repeatedly sends a
            // little would always count as previously idle, and starve the others.
            outgoing.is_scheduled = true;
            self.outbox.schedule.add_again(id, outgoing.priority);
        }
    }

    /// Wakes the writers that are blocked on session capacity, if capacity is available.
    #[inline]
    pub(super) fn unblock(&mut self) {
        let outbox = &self.outbox;
        if !outbox.blocked.is_empty() && outbox.credit > 0 && outbox.queued <= outbox.queued_max / 2 {
            self.wake_blocked();
        }
    }

    #[inline(never)]
    fn wake_blocked(&mut self) {
        for id in std::mem::take(&mut self.outbox.blocked) {
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            channel.outgoing.is_blocked = false;
            self.woken.extend(channel.outgoing.writer.take());
        }
    }

    /// Adds a channel to the send schedule.
    pub(super) fn schedule(&mut self, id: u64) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        if !std::mem::replace(&mut channel.outgoing.is_scheduled, true) {
            self.outbox.schedule.add(id, channel.outgoing.priority);
        }
    }

    /// Queues a channel to send its control frames.
    pub(super) fn schedule_control(&mut self, id: u64) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        if !std::mem::replace(&mut channel.has_pending_control, true) {
            self.outbox.control_queue.push_back(id);
        }
    }
}
