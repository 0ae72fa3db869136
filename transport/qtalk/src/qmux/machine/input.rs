//! Handles incoming messages.

use std::mem;

use super::{
    Event, Machine,
    entry::{Entry, Stage},
};
use crate::qmux::{ChannelId, Message, Piece, Violation, window::PACKET_SIZES};

impl Machine {
    /// Processes bytes from the peer, which need not align with messages. A [`Violation`] ends the session.
    pub fn receive(&mut self, bytes: &[u8]) {
        if !self.is_terminated
            && let Err(violation) = self.receive_pieces(bytes)
        {
            self.end(violation.into());
        }
    }

    /// Whether the caller should read from the byte stream. Returns false while the peer leaves too many
    /// replies unread. The result never depends on what the application reads or accepts.
    pub const fn wants_input(&self) -> bool {
        !self.is_terminated && self.output.has_room_for_control()
    }

    fn receive_pieces(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        while let Some(piece) = self.decoder.decode(&mut bytes)? {
            match piece {
                Piece::Message(message) => self.on_message(message)?,
                Piece::Payload { recipient, bytes } => self.on_payload(ChannelId(recipient), bytes),
            }
        }
        Ok(())
    }

    fn on_message(&mut self, message: Message) -> Result<(), Violation> {
        match message {
            Message::Open { sender, window, packet_max } => self.on_open(sender, window, packet_max),
            Message::OpenConfirmation { recipient, sender, window, packet_max } => {
                self.on_confirmation(ChannelId(recipient), sender, window, packet_max)
            }
            Message::OpenFailure { recipient } => self.on_failure(ChannelId(recipient)),
            Message::WindowAdjust { recipient, bytes } => self.on_adjust(ChannelId(recipient), bytes),
            Message::Data { recipient, length } => self.on_data(ChannelId(recipient), length),
            Message::Eof { recipient } => self.on_eof(ChannelId(recipient)),
            Message::Close { recipient } => self.on_close(ChannelId(recipient)),
        }
    }

    fn on_open(&mut self, remote: u32, window: u32, packet_max: u32) -> Result<(), Violation> {
        let has_room = self.channels.len() - self.opened_here < self.config.channels_max
            && self.unaccepted.len() < self.config.accept_queue_max;
        if !has_room
            || self.is_accept_overdue()
            || self.reason.is_some()
            || !PACKET_SIZES.contains(&packet_max)
        {
            self.output.control(Message::OpenFailure { recipient: remote });
            return Ok(());
        }
        let id = self.ids.next(|id| self.channels.contains_key(&id));
        let mut entry = Entry::new(Stage::Open { remote }, self.pool.allocate(self.channels.len()));
        entry.send_window.init(window, packet_max)?;
        self.output.control(Message::OpenConfirmation {
            recipient: remote,
            sender: id.0,
            window: entry.receive_window.size(),
            packet_max: entry.receive_window.packet_max(),
        });
        self.channels.insert(id, entry);
        self.awaiting_peer_close += 1;
        if self.unaccepted.is_empty() {
            self.events.push_back(Event::Incoming);
        }
        self.unaccepted.push_back(id);
        self.has_pending_timer = true;
        Ok(())
    }

    fn on_confirmation(
        &mut self,
        id: ChannelId,
        remote: u32,
        window: u32,
        packet_max: u32,
    ) -> Result<(), Violation> {
        if !PACKET_SIZES.contains(&packet_max) {
            return Err(Violation::PacketSize(packet_max));
        }
        let Some(entry) = self.find(id)? else {
            // The application abandoned the open. Close the channel now, because the peer's id for it arrives
            // only in this message.
            self.output.control(Message::Eof { recipient: remote });
            self.output.control(Message::Close { recipient: remote });
            self.awaiting_peer_close += 1;
            return Ok(());
        };
        let Stage::Opening { has_peer_closed } = entry.stage else {
            // The peer responded to an OPEN that is not pending.
            return Err(Violation::UnaskedAnswer(id.0));
        };
        entry.send_window.init(window, packet_max)?;
        entry.stage = Stage::Open { remote };
        self.awaiting_peer_close += 1;
        self.events.push_back(Event::Writable(id));
        if has_peer_closed {
            return self.on_close(id);
        }
        self.on_consumed(id, 0);
        self.send(id);
        Ok(())
    }

    fn on_failure(&mut self, id: ChannelId) -> Result<(), Violation> {
        let Some(entry) = self.find(id)? else { return Ok(()) };
        if !matches!(entry.stage, Stage::Opening { .. }) {
            return Err(Violation::UnaskedAnswer(id.0));
        }
        entry.stage = Stage::Refused;
        self.events.push_back(Event::Closed(id));
        Ok(())
    }

    fn on_adjust(&mut self, id: ChannelId, bytes: u32) -> Result<(), Violation> {
        let Some(entry) = self.find_active(id)? else { return Ok(()) };
        entry.send_window.add(bytes)?;
        if mem::take(&mut entry.wants_window) {
            self.events.push_back(Event::Writable(id));
        }
        self.send(id);
        Ok(())
    }

    fn on_data(&mut self, id: ChannelId, length: u32) -> Result<(), Violation> {
        let packet_max = self.pool.packet_max();
        self.is_payload_charged = match self.find_active(id)? {
            Some(entry) => entry.receive_window.charge(length).map(|()| true)?,
            None if length > packet_max => return Err(Violation::PacketExceeded { length, packet_max }),
            None => false,
        };
        Ok(())
    }

    fn on_payload(&mut self, id: ChannelId, bytes: &[u8]) {
        // Ignore a payload that was not charged to this channel. After the ids wrap around, an id can be
        // reassigned in the middle of a payload.
        let is_wanted = |entry: &&mut Entry| self.is_payload_charged && entry.accepts_input();
        let Some(entry) = self.channels.get_mut(&id).filter(is_wanted) else { return };
        if entry.discards_input {
            return self.on_consumed(id, bytes.len());
        }
        if entry.unread.is_empty() {
            self.events.push_back(Event::Readable(id));
        }
        entry.store(bytes);
    }

    fn on_eof(&mut self, id: ChannelId) -> Result<(), Violation> {
        if let Some(entry) = self.find_active(id)?.filter(|entry| !entry.has_received_eof) {
            entry.has_received_eof = true;
            self.events.push_back(Event::Readable(id));
        }
        Ok(())
    }

    fn on_close(&mut self, id: ChannelId) -> Result<(), Violation> {
        let Some(entry) = self.find(id)? else {
            self.awaiting_peer_close = self.awaiting_peer_close.saturating_sub(1);
            return Ok(());
        };
        match entry.stage {
            Stage::Opening { .. } => entry.stage = Stage::Opening { has_peer_closed: true },
            Stage::Refused | Stage::Closed => {}
            // Respond without waiting for the application, because a qtalk-js call returns only after this
            // CLOSE.
            Stage::Open { remote } => {
                entry.stage = Stage::Closed;
                entry.has_received_eof = true;
                entry.discard_unsent();
                if entry.is_released {
                    self.free_channel(id);
                }
                self.output.control(Message::Close { recipient: remote });
                self.awaiting_peer_close = self.awaiting_peer_close.saturating_sub(1);
                self.events.push_back(Event::Closed(id));
            }
        }
        Ok(())
    }

    /// Looks up a channel. Returns `None` if it has been freed, since well-behaved peers send late messages
    /// for such channels.
    fn find(&mut self, id: ChannelId) -> Result<Option<&mut Entry>, Violation> {
        if self.ids.was_allocated(id) {
            Ok(self.channels.get_mut(&id))
        } else {
            Err(Violation::UnknownChannel(id.0))
        }
    }

    /// Like `find`, but also returns `None` for a closed channel, because Go can send DATA after its own
    /// CLOSE.
    fn find_active(&mut self, id: ChannelId) -> Result<Option<&mut Entry>, Violation> {
        Ok(self.find(id)?.filter(|entry| entry.accepts_input()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, qmux::ids::Ids};

    #[test]
    fn a_payload_for_a_freed_id_does_not_reach_a_channel_that_reuses_it() {
        let mut machine = Machine { ids: Ids::wrapped_once(), ..Machine::new(Config::default()) };
        machine.receive(&[0x68, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(machine.open().unwrap(), ChannelId(0));
        machine.receive(b"z");
        assert!(machine.read(ChannelId(0)).is_pending());
    }
}
