//! Frames of GopherPipe, a third-party RPC protocol. In its `TCP_LITE` format, a frame has a type, a length
//! (u32, big-endian) and a payload.
//!
//! A mesh port does not serve GopherPipe calls. It responds to them with an error, so that the client does
//! not keep waiting.

use std::io;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink},
    time::{Duration, timeout},
};

use super::ByteStream;

/// The size of a frame header: type and length.
pub const HEADER_BYTES: usize = 5;
/// Maximum payload size. GopherPipe has the same limit. A larger frame closes the connection, at the gateway
/// after an Error frame.
pub const PAYLOAD_BYTES_MAX: u32 = 10 << 20;
/// Time limit for receiving the next frame, including its payload, and sending our response.
const FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// The error message sent to a caller.
const NO_CALLS: &str = "this port serves no GopherPipe calls";

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A call or its response.
    Data = 1,
    /// A heartbeat.
    Heartbeat = 2,
    /// An error message.
    Error = 3,
    /// The last frame.
    Close = 4,
    /// Reserved for service registration.
    Register = 5,
    /// Reserved for service lookup.
    LookUp = 6,
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The type of the frame.
    pub kind: Kind,
    /// The length of the payload that follows.
    pub payload_bytes: u32,
}

const KINDS: [Kind; 6] =
    [Kind::Data, Kind::Heartbeat, Kind::Error, Kind::Close, Kind::Register, Kind::LookUp];

/// Whether `byte` is a valid frame type.
pub(super) fn is_kind(byte: u8) -> bool {
    KINDS.iter().any(|kind| *kind as u8 == byte)
}

/// Responds to frames until the peer closes the connection, violates the protocol, or times out.
pub(super) async fn serve(stream: &mut impl ByteStream) -> io::Result<()> {
    while timeout(FRAME_TIMEOUT, serve_one(stream)).await?? {}
    Ok(())
}

/// Responds to the next frame. Returns `false` if it was the last one.
async fn serve_one(stream: &mut impl ByteStream) -> io::Result<bool> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let Some(header) = Header::decode(header) else { return Ok(false) };
    copy(&mut (&mut *stream).take(header.payload_bytes.into()), &mut sink()).await?;
    if let Some(response) = header.kind.answer() {
        stream.write_all(&response).await?;
        stream.flush().await?;
    }
    Ok(header.kind != Kind::Close)
}

// === impl Header, Kind ===

impl Header {
    /// Decodes a header. Returns `None` if its type is unknown or its payload is too long.
    #[must_use]
    pub fn decode([kind, length @ ..]: [u8; HEADER_BYTES]) -> Option<Self> {
        let payload_bytes = u32::from_be_bytes(length);
        let kind = KINDS.into_iter().find(|known| *known as u8 == kind)?;
        (payload_bytes <= PAYLOAD_BYTES_MAX).then_some(Self { kind, payload_bytes })
    }

    /// Encodes the header.
    #[must_use]
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let [a, b, c, d] = self.payload_bytes.to_be_bytes();
        [self.kind as u8, a, b, c, d]
    }
}

impl Kind {
    /// Returns the response to a frame of this type, if it needs one.
    pub(crate) fn answer(self) -> Option<Vec<u8>> {
        match self {
            Self::Heartbeat => Some(Self::Heartbeat.frame("")),
            Self::Data | Self::Register | Self::LookUp => Some(Self::Error.frame(NO_CALLS)),
            Self::Error | Self::Close => None,
        }
    }

    /// Builds a frame whose payload is a short string.
    pub(super) fn frame(self, text: &str) -> Vec<u8> {
        let payload_bytes = u32::try_from(text.len()).expect("payloads are short");
        [&Header { kind: self, payload_bytes }.encode(), text.as_bytes()].concat()
    }
}
