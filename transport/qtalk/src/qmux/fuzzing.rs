//! Fuzz targets for the decoder and for the machine.

use std::{collections::BTreeMap, task::Poll, time::Duration};

use bytes::Bytes;

use super::{ChannelId, Decoder, Machine, Message, Piece, Violation};
use crate::Config;

const CHANNELS: usize = 4;

/// Treats the input as a byte stream. The decoder's output and the state machine's responses must not depend
/// on how the stream is split into chunks.
///
/// # Panics
/// If the decoder or the state machine has a bug.
pub fn qtalk_qmux_decoder(bytes: &[u8]) {
    let whole = reencode(bytes, bytes.len().max(1));
    match &whole {
        Ok(reencoded) => assert!(bytes.starts_with(reencoded) && bytes.len() - reencoded.len() < 17),
        Err(violation) => assert!(matches!(violation, Violation::UnknownType(..100 | 107..))),
    }
    assert_eq!(reencode(bytes, 1), whole);
    assert_eq!(reencode(bytes, 7), whole);
    assert_eq!(responses(bytes, 3), responses(bytes, bytes.len().max(1)));
}

fn reencode(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, Violation> {
    let (mut decoder, mut reencoded) = (Decoder::default(), Vec::new());
    for mut part in bytes.chunks(chunk_bytes) {
        while let Some(piece) = decoder.decode(&mut part)? {
            match piece {
                Piece::Message(message) => message.encode(&mut reencoded),
                Piece::Payload { bytes, .. } => reencoded.extend(bytes),
            }
        }
    }
    Ok(reencoded)
}

fn responses(bytes: &[u8], chunk_bytes: usize) -> (Bytes, Option<String>) {
    let mut machine = Machine::new(Config { channels_max: CHANNELS, ..Config::default() });
    machine.open().expect("a new session can open a channel");
    bytes.chunks(chunk_bytes).for_each(|part| machine.receive(part));
    (machine.take_output(), machine.reason().map(ToString::to_string))
}

/// Treats the input as three-byte steps: an action of the peer or the application, a channel, and a byte
/// count. The state machine must obey every rule that qtalk-go enforces, and must not leak channels that the
/// application has closed.
///
/// # Panics
/// If the state machine has a bug.
pub fn qtalk_qmux_machine(bytes: &[u8]) {
    let config =
        Config { window_bytes_max: 64, channels_max: CHANNELS, accept_queue_max: 2, ..Config::default() };
    let stall = config.stall_timeout * 2;
    let mut harness =
        Harness { machine: Machine::new(config), open_channels: Vec::new(), peer: PeerModel::default() };
    for &[step, which, amount] in bytes.as_chunks().0 {
        match step % 20 {
            step @ ..7 => harness.peer_acts(step, u32::from(which % 16), amount),
            step => harness.application_acts(step, which.into(), amount),
        }
        while harness.machine.next_event().is_some() {}
    }
    let Harness { mut machine, open_channels, mut peer } = harness;
    open_channels.into_iter().for_each(|id| machine.close(id));
    peer.verify(&machine.take_output());
    machine.elapse(stall);
    machine.elapse(stall);
    peer.verify(&machine.take_output());
    assert!(machine.is_flushed() && !machine.needs_time());
    if machine.reason().is_none() {
        assert!(peer.channels.iter().all(|channel| channel.is_closed), "a channel leaks in the peer");
        assert!((0..CHANNELS).all(|_| machine.open().is_ok()), "a channel leaks in the machine");
    }
}

struct Harness {
    machine: Machine,
    open_channels: Vec<ChannelId>,
    peer: PeerModel,
}

/// The peer's view of the machine's output.
#[derive(Default)]
struct PeerModel {
    /// Indexed by the peer's channel id, which is never reused.
    channels: Vec<ChannelModel>,
    /// The total bytes that the peer has granted with WINDOW_ADJUST, keyed by the machine's channel id.
    adjusted: BTreeMap<u32, u32>,
}

#[derive(Default)]
struct ChannelModel {
    id_in_machine: Option<u32>,
    window: u32,
    packet_max: u32,
    /// The total payload bytes that the peer has received on this channel.
    received: u32,
    has_received_eof: bool,
    is_closed: bool,
}

// === impl Harness ===

impl Harness {
    fn peer_acts(&mut self, step: u8, recipient: u32, amount: u8) {
        let (window, packet_max) = (u32::from(amount), 8 + u32::from(amount % 32));
        let mut add = |id_in_machine| {
            self.peer.channels.push(ChannelModel {
                id_in_machine,
                window,
                packet_max,
                ..ChannelModel::default()
            });
            u32::try_from(self.peer.channels.len() - 1).expect("an input opens fewer than 2^32 channels")
        };
        let message = match step {
            0 => Message::Open { sender: add(None), window, packet_max },
            1 => Message::OpenConfirmation { recipient, sender: add(Some(recipient)), window, packet_max },
            2 => Message::OpenFailure { recipient },
            3 => {
                *self.peer.adjusted.entry(recipient).or_default() += window;
                Message::WindowAdjust { recipient, bytes: window }
            }
            4 => Message::Data { recipient, length: window % 34 },
            5 => Message::Eof { recipient },
            _ => Message::Close { recipient },
        };
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        bytes.resize(bytes.len() + message.payload_bytes(), amount);
        self.machine.receive(&bytes);
    }

    /// Errors are expected here, because the application tries every operation in every state.
    fn application_acts(&mut self, step: u8, which: usize, amount: u8) {
        let machine = &mut self.machine;
        let index = which.checked_rem(self.open_channels.len());
        let data = vec![amount; amount.into()];
        match (step, index.map(|index| self.open_channels[index])) {
            (7, _) => self.open_channels.extend(machine.open().ok()),
            (8, _) => {
                if let Poll::Ready(Ok(id)) = machine.accept() {
                    self.open_channels.push(id);
                }
            }
            (9, _) => self.peer.verify(&machine.take_output()),
            (10, _) => machine.elapse(Duration::from_millis(200) * amount.into()),
            (11, _) if amount == u8::MAX => machine.shut_down(),
            (12, Some(id)) => {
                if let Poll::Ready(Ok(Some(bytes))) = machine.read(id) {
                    assert!((1..=64).contains(&bytes.len()), "a channel holds at most its window");
                }
            }
            (13, Some(id)) => drop(machine.read_into(id, &mut &mut data.clone()[..])),
            (14, Some(id)) => drop(machine.write(id, &mut data.into())),
            (15, Some(id)) => drop(machine.write_from(id, &data)),
            (16, Some(id)) => machine.close_write(id),
            (17, Some(id)) => machine.abort_write(id),
            (18, Some(id)) => machine.close_read(id),
            (19, Some(id)) => {
                machine.close(id);
                self.open_channels.retain(|open| *open != id);
            }
            _ => {}
        }
    }
}

// === impl PeerModel ===

impl PeerModel {
    fn verify(&mut self, mut output: &[u8]) {
        while !output.is_empty() {
            let message = Message::decode(output).ok().flatten().expect("the output has whole messages");
            output = &output[message.header_bytes() + message.payload_bytes()..];
            let recipient = match message {
                Message::Open { .. } => continue,
                Message::OpenConfirmation { recipient, .. }
                | Message::OpenFailure { recipient }
                | Message::WindowAdjust { recipient, .. }
                | Message::Data { recipient, .. }
                | Message::Eof { recipient }
                | Message::Close { recipient } => recipient,
            };
            self.channels[recipient as usize].verify(message, &self.adjusted);
        }
    }
}

// === impl ChannelModel ===

impl ChannelModel {
    fn verify(&mut self, message: Message, adjusted: &BTreeMap<u32, u32>) {
        assert!(!self.is_closed, "{message:?} comes after CLOSE");
        let is_open_response =
            matches!(message, Message::OpenConfirmation { .. } | Message::OpenFailure { .. });
        assert_eq!(
            is_open_response,
            self.id_in_machine.is_none(),
            "the first message, and no other, responds to OPEN"
        );
        match message {
            Message::OpenConfirmation { sender, .. } => self.id_in_machine = Some(sender),
            Message::OpenFailure { .. } | Message::Close { .. } => self.is_closed = true,
            Message::Eof { .. } => {
                assert!(!std::mem::replace(&mut self.has_received_eof, true), "a second EOF")
            }
            Message::Data { length, .. } => {
                self.received += length;
                let adjusted = self.id_in_machine.and_then(|id| adjusted.get(&id)).unwrap_or(&0);
                assert!(!self.has_received_eof && (1..=self.packet_max).contains(&length), "{message:?}");
                assert!(self.received <= self.window + adjusted, "{message:?} exceeds the window");
            }
            Message::Open { .. } | Message::WindowAdjust { .. } => {}
        }
    }
}
