//! The frames of a session over a byte stream, and their encoding.
//!
//! ```text
//! frame = kind u8 | fields, each a varint | payload
//!
//! kind        fields           payload
//!   1 hello   version, length  the sender's limits: pairs of varints, an id and its value
//!   2 data    channel, length  bytes; the first frame of a channel opens it
//!   3 last    channel, length  the last bytes: the sender writes no more on this channel
//!   4 reset   channel, code    the sender aborts its stream on this channel
//!   5 stop    channel, code    the sender reads no more on this channel
//!   6 credit  channel, bytes   the receiver may write this many more bytes on this channel
//!   7 room    bytes            the receiver may write this many more bytes in this session
//!   8 ping    number           requests a pong
//!   9 pong    number           acknowledges all pings up to this number
//!  10 close   code, length     the close reason, as text
//!  11 plain   0 or 1           whether to switch to plaintext, between local processes
//! ```

use bytes::{BufMut, BytesMut};

use super::varint::{self, Decoded, InvalidVarint};
use crate::{CloseCode, ResetCode};

/// The header that precedes a frame's payload. `Credit` extends the send window of one channel, and `Room`
/// extends the send window of the whole session. `Plain` states whether TLS is switched off after the hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    Hello { version: u64, length: u64 },
    Data { channel: u64, length: u64, is_last: bool },
    Reset { channel: u64, code: ResetCode },
    Stop { channel: u64, code: ResetCode },
    Credit { channel: u64, bytes: u32 },
    Room { bytes: u32 },
    Ping { number: u64 },
    Pong { number: u64 },
    Close { code: CloseCode, length: u64 },
    Plain { ends_tls: bool },
}

/// An error from decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("there is no frame kind {0}")]
    Kind(u8),
    #[error("a number in a frame is malformed or too large")]
    Number,
}

/// An incremental decoder of frame headers.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// The start of an incomplete header: at most 20 bytes.
    partial: Vec<u8>,
}

// === impl Header ===

impl Header {
    pub(crate) fn put(self, out: &mut BytesMut) {
        let (kind, first, second) = match self {
            Self::Hello { version, length } => (1, version, Some(length)),
            Self::Data { channel, length, is_last: false } => (2, channel, Some(length)),
            Self::Data { channel, length, is_last: true } => (3, channel, Some(length)),
            Self::Reset { channel, code } => (4, channel, Some(code.0.into())),
            Self::Stop { channel, code } => (5, channel, Some(code.0.into())),
            Self::Credit { channel, bytes } => (6, channel, Some(bytes.into())),
            Self::Room { bytes } => (7, bytes.into(), None),
            Self::Ping { number } => (8, number, None),
            Self::Pong { number } => (9, number, None),
            Self::Close { code, length } => (10, code.0.into(), Some(length)),
            Self::Plain { ends_tls } => (11, ends_tls.into(), None),
        };
        out.put_u8(kind);
        varint::put(out, first);
        if let Some(second) = second {
            varint::put(out, second);
        }
    }

    /// Decodes the header at the front of `bytes`, and returns it with its length. Returns `None` if it is
    /// incomplete.
    fn get(bytes: &[u8]) -> Result<Option<Decoded<Self>>, FrameError> {
        let Some(kind) = bytes.first() else { return Ok(None) };
        if !(1..=11).contains(kind) {
            return Err(FrameError::Kind(*kind));
        }
        let Some(Decoded { value: first, end }) = field(bytes, 1)? else { return Ok(None) };
        let single_field = match kind {
            7 => Some(Self::Room { bytes: to_u32(first)? }),
            8 => Some(Self::Ping { number: first }),
            9 => Some(Self::Pong { number: first }),
            11 if first > 1 => return Err(FrameError::Number),
            11 => Some(Self::Plain { ends_tls: first == 1 }),
            _ => None,
        };
        if let Some(header) = single_field {
            return Ok(Some(Decoded { value: header, end }));
        }
        let Some(Decoded { value: second, end }) = field(bytes, end)? else { return Ok(None) };
        let header = match kind {
            1 => Self::Hello { version: first, length: second },
            2 | 3 => Self::Data { channel: first, length: second, is_last: *kind == 3 },
            4 => Self::Reset { channel: first, code: ResetCode(to_u32(second)?) },
            5 => Self::Stop { channel: first, code: ResetCode(to_u32(second)?) },
            6 => Self::Credit { channel: first, bytes: to_u32(second)? },
            _ => Self::Close { code: CloseCode(to_u32(first)?), length: second },
        };
        Ok(Some(Decoded { value: header, end }))
    }
}

/// Decodes the varint at offset `at`, and returns it with the offset that follows it.
fn field(bytes: &[u8], at: usize) -> Result<Option<Decoded<u64>>, FrameError> {
    let read = varint::get(&bytes[at..]).map_err(|InvalidVarint| FrameError::Number)?;
    Ok(read.map(|Decoded { value, end }| Decoded { value, end: at + end }))
}

fn to_u32(number: u64) -> Result<u32, FrameError> {
    u32::try_from(number).map_err(|_beyond| FrameError::Number)
}

// === impl Decoder ===

impl Decoder {
    /// Takes the next header from the front of `input`. If the header is incomplete, buffers its start and
    /// returns `None`.
    pub(crate) fn next(&mut self, input: &mut &[u8]) -> Result<Option<Header>, FrameError> {
        if self.partial.is_empty() {
            let found = Header::get(input)?;
            match found {
                Some(Decoded { end, .. }) => *input = &input[end..],
                None => self.partial.extend_from_slice(std::mem::take(input)),
            }
            return Ok(found.map(|header| header.value));
        }
        while let Some((next, rest)) = input.split_first() {
            self.partial.push(*next);
            *input = rest;
            if let Some(Decoded { value: header, .. }) = Header::get(&self.partial)? {
                self.partial.clear();
                return Ok(Some(header));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn bytes(header: Header) -> BytesMut {
        let mut out = BytesMut::new();
        header.put(&mut out);
        out
    }

    fn any_header() -> impl Strategy<Value = Header> {
        let number = || prop_oneof![0..300_u64, any::<u64>()];
        prop_oneof![
            (number(), number()).prop_map(|(version, length)| Header::Hello { version, length }),
            (number(), number(), any::<bool>()).prop_map(|(channel, length, is_last)| Header::Data {
                channel,
                length,
                is_last
            }),
            (number(), any::<u32>())
                .prop_map(|(channel, code)| Header::Reset { channel, code: ResetCode(code) }),
            (number(), any::<u32>())
                .prop_map(|(channel, code)| Header::Stop { channel, code: ResetCode(code) }),
            (number(), any::<u32>()).prop_map(|(channel, bytes)| Header::Credit { channel, bytes }),
            any::<u32>().prop_map(|bytes| Header::Room { bytes }),
            number().prop_map(|number| Header::Ping { number }),
            number().prop_map(|number| Header::Pong { number }),
            (any::<u32>(), number())
                .prop_map(|(code, length)| Header::Close { code: CloseCode(code), length }),
            any::<bool>().prop_map(|ends_tls| Header::Plain { ends_tls }),
        ]
    }

    #[test]
    fn invalid_frames_are_rejected() {
        for (bytes, why) in [
            (&[0][..], FrameError::Kind(0)),
            (&[12], FrameError::Kind(12)),
            (&[11, 2], FrameError::Number),
            (&[8, 0x80, 0], FrameError::Number),
            (&[7, 0xff, 0xff, 0xff, 0xff, 0x1f], FrameError::Number),
        ] {
            assert_eq!(Decoder::default().next(&mut &*bytes), Err(why));
        }
    }

    proptest! {
        #[test]
        fn any_headers_round_trip_however_they_are_split(
            headers in vec(any_header(), 0..8),
            piece in 1..40_usize,
        ) {
            let mut whole = BytesMut::new();
            headers.iter().for_each(|header| header.put(&mut whole));
            let (mut decoder, mut read) = (Decoder::default(), Vec::new());
            for mut piece in whole.chunks(piece) {
                while !piece.is_empty() {
                    read.extend(decoder.next(&mut piece).unwrap());
                }
            }
            assert_eq!(read, headers);
        }

        #[test]
        fn any_decodable_bytes_round_trip(kind in 0_u8..14, rest: Vec<u8>) {
            let whole = [&[kind], &rest[..]].concat();
            if let Ok(Some(Decoded { value: header, end: length })) = Header::get(&whole) {
                assert_eq!(bytes(header), &whole[..length]);
            }
        }
    }
}
