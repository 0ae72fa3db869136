//! Handles the peer's frames, and closes the session on a protocol violation.
//!
//! The peer can only make this side hold bytes and channels that were granted in advance, regardless of the
//! order of its frames. A channel counts against the limit until both sides have closed it, so rapid resets
//! gain nothing. Ping replies and new credit are counters, not queues. Frames that have no effect are
//! rejected.

use super::{
    Mux,
    channel::{ChannelState, Delivery, StreamEnd},
    frame::{Decoder, Header},
    opener,
};
use crate::{CloseCode, ResetCode, SessionClosed, session::REASON_BYTES_MAX};

/// The receive state and the session's receive window.
#[derive(Debug)]
pub(super) struct Inbox {
    decoder: Decoder,
    /// The frame whose payload is being received.
    payload: Option<Payload>,
    /// How many more bytes the peer may send, over all channels.
    peer_credit: u32,
    /// Bytes that were read or discarded, but not yet returned to the peer as credit.
    ungranted: u32,
}

#[derive(Debug)]
enum Payload {
    Data { channel: u64, remaining: usize, is_last: bool },
    Reason { code: CloseCode, remaining: usize, text: Vec<u8> },
}

// === impl Inbox ===

impl Inbox {
    pub(super) fn new(window: u32) -> Self {
        Self { decoder: Decoder::default(), payload: None, peer_credit: window, ungranted: 0 }
    }

    /// Records that `bytes` are no longer buffered.
    pub(super) fn record_released(&mut self, bytes: usize) {
        self.ungranted += u32::try_from(bytes).expect("buffered bytes fit in the window");
    }

    /// Whether to send the peer new session credit. This is true once the ungranted credit is at least as
    /// large as the peer's remaining credit. Unread bytes count towards neither.
    pub(super) fn has_window_to_grant(&self) -> bool {
        self.ungranted > 0 && self.ungranted >= self.peer_credit
    }

    pub(super) fn take_credit_grant(&mut self) -> Option<u32> {
        self.has_window_to_grant().then(|| {
            let bytes = std::mem::take(&mut self.ungranted);
            self.peer_credit += bytes;
            bytes
        })
    }
}

// === impl Mux: receiving ===

impl Mux {
    /// Handles bytes from the peer. A frame that violates the protocol closes the session.
    pub(crate) fn receive(&mut self, mut bytes: &[u8]) {
        while self.ended.is_none() && !bytes.is_empty() {
            let received = match self.inbox.payload.take() {
                Some(payload) => {
                    self.receive_payload(payload, &mut bytes);
                    Ok(())
                }
                None => match self.inbox.decoder.next(&mut bytes) {
                    Ok(header) => header.map_or(Ok(()), |header| self.receive_header(header)),
                    Err(error) => Err(error.to_string()),
                },
            };
            if let Err(problem) = received {
                self.close(CloseCode::PROTOCOL, &problem);
            }
        }
    }

    fn receive_header(&mut self, header: Header) -> Result<(), String> {
        match header {
            Header::Data { channel, length, is_last } => self.receive_data(channel, length, is_last),
            Header::Reset { channel, code } => {
                let open = self.channel_for_frame(channel)?.filter(|channel| channel.incoming.end.is_none());
                open.ok_or_else(|| format!("a reset after the end of channel {channel}"))?;
                self.receive_end(channel, StreamEnd::Reset(code));
                Ok(())
            }
            Header::Stop { channel, code } => self.receive_stop(channel, code),
            Header::Credit { channel, bytes } => self.receive_credit(channel, bytes),
            // `Room` extends the send window of the whole session.
            Header::Room { bytes } => {
                let credit = self.outbox.credit.checked_add(bytes);
                let credit = credit.filter(|credit| bytes > 0 && *credit <= self.theirs.session_window);
                self.outbox.credit =
                    credit.ok_or_else(|| format!("an invalid credit of {bytes} bytes for the session"))?;
                self.unblock();
                Ok(())
            }
            Header::Ping { number } => {
                self.outbox.pings.unanswered = Some(number);
                Ok(())
            }
            Header::Pong { number } => self.receive_pong(number),
            Header::Close { code, length } => {
                let checked_length =
                    usize::try_from(length).ok().filter(|length| *length <= REASON_BYTES_MAX);
                let remaining = checked_length
                    .ok_or_else(|| format!("a close reason of {length} bytes exceeds the limit"))?;
                self.receive_reason(code, remaining, Vec::new());
                Ok(())
            }
            Header::Hello { .. } | Header::Plain { .. } => Err("a second hello".to_owned()),
        }
    }

    fn receive_data(&mut self, id: u64, length: u64, is_last: bool) -> Result<(), String> {
        let session_credit = self.inbox.peer_credit;
        let Some(channel) = self.channel_for_frame(id)?.filter(|channel| channel.incoming.end.is_none())
        else {
            return Err(format!("data after the end of channel {id}"));
        };
        if length == 0 && !is_last {
            return Err(format!("an empty frame on channel {id}"));
        }
        let peer_credit = channel.incoming.peer_credit;
        let length = u32::try_from(length).ok().filter(|length| *length <= peer_credit);
        let length = length.ok_or_else(|| format!("more data than the window of channel {id}"))?;
        channel.incoming.peer_credit -= length;
        if length > session_credit {
            return Err("more data than the window of the session".to_owned());
        }
        self.inbox.peer_credit -= length;
        if length > 0 {
            let remaining = usize::try_from(length).unwrap_or(usize::MAX);
            self.inbox.payload = Some(Payload::Data { channel: id, remaining, is_last });
        } else {
            self.receive_end(id, StreamEnd::Finished);
        }
        Ok(())
    }

    fn receive_payload(&mut self, payload: Payload, bytes: &mut &[u8]) {
        match payload {
            Payload::Data { channel: id, remaining, is_last } => {
                let piece = take(bytes, remaining);
                let remaining = remaining - piece.len();
                match self.channels.get_mut(&id).map(|channel| &mut channel.incoming) {
                    Some(incoming) if !incoming.stopped => {
                        incoming.put(piece);
                        self.woken.extend(incoming.reader.take());
                    }
                    _ => self.inbox.record_released(piece.len()),
                }
                if remaining > 0 {
                    self.inbox.payload = Some(Payload::Data { channel: id, remaining, is_last });
                } else if is_last {
                    self.receive_end(id, StreamEnd::Finished);
                }
            }
            Payload::Reason { code, remaining, mut text } => {
                let piece = take(bytes, remaining);
                text.extend_from_slice(piece);
                self.receive_reason(code, remaining - piece.len(), text);
            }
        }
    }

    fn receive_reason(&mut self, code: CloseCode, remaining: usize, text: Vec<u8>) {
        if remaining > 0 {
            self.inbox.payload = Some(Payload::Reason { code, remaining, text });
        } else {
            // The reason may be printed to a terminal, so replace control characters.
            let reason = String::from_utf8_lossy(&text).replace(char::is_control, " ");
            self.end(SessionClosed::Peer { code, reason });
        }
    }

    fn receive_end(&mut self, id: u64, end: StreamEnd) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        let incoming = &mut channel.incoming;
        incoming.end = Some(end);
        if matches!(end, StreamEnd::Reset(_)) {
            self.inbox.record_released(incoming.clear());
        }
        self.woken.extend(incoming.reader.take());
        self.direction_ended(id);
    }

    fn receive_stop(&mut self, id: u64, code: ResetCode) -> Result<(), String> {
        let Some(channel) = self.channel_for_frame(id)? else { return Ok(()) };
        if channel.outgoing.stopped.replace(code).is_some() {
            return Err(format!("a second stop of channel {id}"));
        }
        let unsent = channel.outgoing.clear();
        self.outbox.release_unsent(unsent);
        self.unblock();
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.outgoing.wake(&mut self.woken);
        }
        Ok(())
    }

    fn receive_credit(&mut self, id: u64, bytes: u32) -> Result<(), String> {
        let window = self.theirs.channel_window;
        let Some(channel) = self.channel_for_frame(id)? else { return Ok(()) };
        let outgoing = &mut channel.outgoing;
        let credit = outgoing.credit.checked_add(bytes).filter(|credit| bytes > 0 && *credit <= window);
        outgoing.credit =
            credit.ok_or_else(|| format!("an invalid credit of {bytes} bytes for channel {id}"))?;
        let writer = outgoing.writer.take();
        self.woken.extend(writer);
        Ok(())
    }

    fn receive_pong(&mut self, number: u64) -> Result<(), String> {
        let pings = &mut self.outbox.pings;
        if number > pings.sent || number <= pings.answered {
            return Err(format!("a pong for ping {number}, which is not pending"));
        }
        pings.answered = number;
        while let Some((_, id)) = pings.deliveries.first().copied().filter(|(ping, _)| *ping <= number) {
            pings.deliveries.pop_first();
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            channel.outgoing.delivery = Delivery::Done;
            self.woken.extend(channel.outgoing.delivery_watcher.take());
        }
        Ok(())
    }

    /// Returns the channel that a frame belongs to, or `None` if that channel is closed. The first frame of a
    /// new channel opens it, along with all of the peer's channels that have lower ids.
    fn channel_for_frame(&mut self, id: u64) -> Result<Option<&mut ChannelState>, String> {
        let is_opened_by_peer = id % 2 != self.role as u64;
        if !is_opened_by_peer && id >= self.next {
            return Err(format!("channel {id} was never opened"));
        }
        while is_opened_by_peer && id >= self.next_peer {
            if self.open[opener(id)] >= self.ours.channels_max {
                return Err(format!("channel {id} is beyond the limit"));
            }
            self.channels.insert(self.next_peer, self.new_channel());
            self.open[opener(id)] += 1;
            self.unaccepted.push_back(self.next_peer);
            self.next_peer += 2;
            self.accept_waiters.wake(&mut self.woken);
        }
        Ok(self.channels.get_mut(&id))
    }
}

/// Takes up to `length` bytes off the front.
fn take<'a>(bytes: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (piece, rest) = bytes.split_at(length.min(bytes.len()));
    *bytes = rest;
    piece
}
