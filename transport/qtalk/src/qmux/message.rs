//! The seven message types and their wire encoding.

use bytes::{Buf, BufMut};

use super::Violation;

const OPEN: u8 = 100;
const OPEN_CONFIRMATION: u8 = 101;
const OPEN_FAILURE: u8 = 102;
const WINDOW_ADJUST: u8 = 103;
const DATA: u8 = 104;
const EOF: u8 = 105;
const CLOSE: u8 = 106;

/// A message without its payload: one byte for the type, then the fields as big-endian numbers.
///
/// Each side has its own id for a channel. `sender` is the id on the side that sends the message, and
/// `recipient` is the id on the side that receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the type and the variants explain the fields")]
pub enum Message {
    /// 100: requests a channel. The sender accepts `window` bytes, at most `packet_max` per DATA message.
    Open { sender: u32, window: u32, packet_max: u32 },
    /// 101: confirms a channel, with the same two limits for the other direction.
    OpenConfirmation { recipient: u32, sender: u32, window: u32, packet_max: u32 },
    /// 102: rejects a channel.
    OpenFailure { recipient: u32 },
    /// 103: the sender accepts `bytes` more bytes.
    WindowAdjust { recipient: u32, bytes: u32 },
    /// 104: `length` bytes of payload follow.
    Data { recipient: u32, length: u32 },
    /// 105: the sender has finished writing. The other direction stays open.
    Eof { recipient: u32 },
    /// 106: the sender sends nothing more for this channel. The recipient responds with CLOSE.
    Close { recipient: u32 },
}

// === impl Message ===

impl Message {
    /// Reads the message at the start of `bytes`. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// The first byte is not a known message type.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, Violation> {
        let Some((&kind, mut fields)) = bytes.split_first() else { return Ok(None) };
        let mut next = || fields.try_get_u32().ok();
        Ok(match kind {
            OPEN => (|| Some(Self::Open { sender: next()?, window: next()?, packet_max: next()? }))(),
            OPEN_CONFIRMATION => (|| {
                let (recipient, sender) = (next()?, next()?);
                Some(Self::OpenConfirmation { recipient, sender, window: next()?, packet_max: next()? })
            })(),
            OPEN_FAILURE => next().map(|recipient| Self::OpenFailure { recipient }),
            WINDOW_ADJUST => {
                next().zip(next()).map(|(recipient, bytes)| Self::WindowAdjust { recipient, bytes })
            }
            DATA => next().zip(next()).map(|(recipient, length)| Self::Data { recipient, length }),
            EOF => next().map(|recipient| Self::Eof { recipient }),
            CLOSE => next().map(|recipient| Self::Close { recipient }),
            _ => return Err(Violation::UnknownType(kind)),
        })
    }

    /// Writes the message. The caller writes the payload of DATA after it.
    pub fn encode(self, output: &mut impl BufMut) {
        let mut put = |kind, fields: &[u32]| {
            output.put_u8(kind);
            fields.iter().for_each(|field| output.put_u32(*field));
        };
        match self {
            Self::Open { sender, window, packet_max } => put(OPEN, &[sender, window, packet_max]),
            Self::OpenConfirmation { recipient, sender, window, packet_max } => {
                put(OPEN_CONFIRMATION, &[recipient, sender, window, packet_max]);
            }
            Self::OpenFailure { recipient } => put(OPEN_FAILURE, &[recipient]),
            Self::WindowAdjust { recipient, bytes } => put(WINDOW_ADJUST, &[recipient, bytes]),
            Self::Data { recipient, length } => put(DATA, &[recipient, length]),
            Self::Eof { recipient } => put(EOF, &[recipient]),
            Self::Close { recipient } => put(CLOSE, &[recipient]),
        }
    }

    /// The number of bytes that [`encode`](Self::encode) writes.
    pub const fn header_bytes(self) -> usize {
        match self {
            Self::OpenConfirmation { .. } => 17,
            Self::Open { .. } => 13,
            Self::WindowAdjust { .. } | Self::Data { .. } => 9,
            Self::OpenFailure { .. } | Self::Eof { .. } | Self::Close { .. } => 5,
        }
    }

    /// The number of bytes that follow the header. Only DATA has any.
    pub const fn payload_bytes(self) -> usize {
        if let Self::Data { length, .. } = self { length as usize } else { 0 }
    }
}
