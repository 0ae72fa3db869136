//! Frames of GopherPipe (`TCP_LITE`): a type, a length (u32, big-endian) and a payload.
//!
//! This port serves no GopherPipe calls. Its clients hear that by an error, in place of silence.

use std::io;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink},
    time::{Duration, timeout},
};

use super::ByteStream;

/// The type and the length of a frame.
pub const HEADER_BYTES: usize = 5;
/// The longest payload. GopherPipe has the same limit. A larger frame closes the connection, at the gateway
/// after an Error frame.
pub const PAYLOAD_BYTES_MAX: u32 = 10 << 20;
/// How long the next frame may take, with its payload and our answer.
const FRAME_TIME: Duration = Duration::from_secs(5);
/// What a caller hears.
const NO_CALLS: &str = "this port serves no GopherPipe calls";

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A call or its answer.
    Data = 1,
    /// A sign of life.
    Heartbeat = 2,
    /// A failure, as a text.
    Error = 3,
    /// The last frame.
    Close = 4,
    /// Reserved for the registration of a service.
    Register = 5,
    /// Reserved for the search for a service.
    LookUp = 6,
}

/// The first bytes of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The type of the frame.
    pub kind: Kind,
    /// How many bytes follow.
    pub payload_bytes: u32,
}

const KINDS: [Kind; 6] =
    [Kind::Data, Kind::Heartbeat, Kind::Error, Kind::Close, Kind::Register, Kind::LookUp];

/// Whether a frame can begin with this byte.
pub(super) fn is_kind(byte: u8) -> bool {
    KINDS.iter().any(|kind| *kind as u8 == byte)
}

/// Answers frames until the peer closes, breaks the protocol, or falls silent.
pub(super) async fn serve(stream: &mut impl ByteStream) -> io::Result<()> {
    while timeout(FRAME_TIME, serve_one(stream)).await?? {}
    Ok(())
}

/// Answers the next frame. Returns false if it was the last one.
async fn serve_one(stream: &mut impl ByteStream) -> io::Result<bool> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let Some(header) = Header::decode(header) else { return Ok(false) };
    copy(&mut (&mut *stream).take(header.payload_bytes.into()), &mut sink()).await?;
    if let Some(answer) = header.kind.answer() {
        stream.write_all(&answer).await?;
        stream.flush().await?;
    }
    Ok(header.kind != Kind::Close)
}

// === impl Header, Kind ===

impl Header {
    /// Reads a header, unless its type is unknown or its payload too long.
    #[must_use]
    pub fn decode([kind, length @ ..]: [u8; HEADER_BYTES]) -> Option<Self> {
        let payload_bytes = u32::from_be_bytes(length);
        let kind = KINDS.into_iter().find(|known| *known as u8 == kind)?;
        (payload_bytes <= PAYLOAD_BYTES_MAX).then_some(Self { kind, payload_bytes })
    }

    /// Writes the header.
    #[must_use]
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let [a, b, c, d] = self.payload_bytes.to_be_bytes();
        [self.kind as u8, a, b, c, d]
    }
}

impl Kind {
    /// The frame that answers one of this type.
    pub(crate) fn answer(self) -> Option<Vec<u8>> {
        match self {
            Self::Heartbeat => Some(Self::Heartbeat.frame("")),
            Self::Data | Self::Register | Self::LookUp => Some(Self::Error.frame(NO_CALLS)),
            Self::Error | Self::Close => None,
        }
    }

    /// A frame with a short text.
    fn frame(self, text: &str) -> Vec<u8> {
        let payload_bytes = u32::try_from(text.len()).expect("the texts above are short");
        [&Header { kind: self, payload_bytes }.encode(), text.as_bytes()].concat()
    }
}
