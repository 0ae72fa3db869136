//! Splits a byte stream into messages, without buffering payloads.

use super::{Message, Violation};

/// The length of OPEN_CONFIRMATION, the longest header.
const HEADER_BYTES: usize = 17;

/// An incremental message decoder. It never allocates: payloads are yielded in the pieces in which they
/// arrive, so a declared length uses no memory.
#[derive(Debug, Default)]
pub struct Decoder {
    header: [u8; HEADER_BYTES],
    /// The number of bytes of the current header that have arrived.
    header_filled: usize,
    /// The channel of the last DATA.
    recipient: u32,
    /// The number of payload bytes of the last DATA that have not arrived yet.
    payload_missing: usize,
}

/// An item produced by a [`Decoder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// A message. After DATA, the next pieces are its payload.
    Message(Message),
    /// A part of the payload of the last DATA.
    Payload {
        /// The channel of that DATA.
        recipient: u32,
        /// At least one byte.
        bytes: &'a [u8],
    },
}

// === impl Decoder ===

impl Decoder {
    /// Decodes the next piece from the front of `input`. Returns `None` when `input` is exhausted.
    ///
    /// # Errors
    /// A message has an unknown type. The byte stream cannot be read any further.
    pub fn decode<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Piece<'a>>, Violation> {
        if input.is_empty() {
            return Ok(None);
        }
        if self.payload_missing > 0 {
            let (bytes, rest) = input.split_at(self.payload_missing.min(input.len()));
            *input = rest;
            self.payload_missing -= bytes.len();
            return Ok(Some(Piece::Payload { recipient: self.recipient, bytes }));
        }
        let before = self.header_filled;
        let filled = HEADER_BYTES.min(before + input.len());
        self.header[before..filled].copy_from_slice(&input[..filled - before]);
        let Some(message) = Message::decode(&self.header[..filled])? else {
            self.header_filled = filled;
            *input = &[];
            return Ok(None);
        };
        *input = &input[message.header_bytes() - before..];
        self.header_filled = 0;
        if let Message::Data { recipient, length } = message {
            self.recipient = recipient;
            self.payload_missing = length as usize;
        }
        Ok(Some(Piece::Message(message)))
    }
}
