//! The hello, each side's first frame, which carries the protocol version and the sender's limits.

use bytes::BytesMut;

use super::{
    frame::{Decoder, FrameError, Header},
    varint::{self, Decoded, InvalidVarint},
};

/// The frame format version that this code supports. A session uses the lower of the two sides' versions.
const VERSION: u64 = 1;
/// Maximum encoded size of the list of limits, in bytes. Newer versions may extend the list. A longer list
/// fails the handshake.
const LIMIT_LIST_BYTES_MAX: usize = 256;

/// The limits that one side imposes on the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Maximum number of in-flight or unread bytes per channel.
    pub(crate) channel_window: u32,
    /// Maximum number of in-flight or unread bytes across all channels.
    pub(crate) session_window: u32,
    /// Maximum number of channels that the other side may have open at once.
    pub(crate) channels_max: u32,
}

/// The first frame of a side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    version: u64,
    pub(crate) limits: Limits,
    /// The sender's process id. Sent only over a local socket.
    pub(crate) process: Option<u32>,
    /// Whether the sender has verified that the peer's process is directly at the other end of the socket.
    pub(crate) has_verified_process: bool,
}

/// An error from decoding a peer's first frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the first frame has an unexpected kind")]
    Other,
    #[error("a first frame of {0} bytes exceeds the limit")]
    Long(u64),
    #[error("the hello has no version")]
    Version,
}

// === impl Hello ===

impl Hello {
    pub(crate) const fn new(limits: Limits) -> Self {
        Self { version: VERSION, limits, process: None, has_verified_process: false }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        let Limits { channel_window, session_window, channels_max } = self.limits;
        let mut list = BytesMut::new();
        let required = [Some(channel_window), Some(session_window), Some(channels_max)];
        let values = required.into_iter().chain([self.process, self.has_verified_process.then_some(1)]);
        for (number, value) in (1..).zip(values) {
            let Some(value) = value else { continue };
            varint::put(&mut list, number);
            varint::put(&mut list, value.into());
        }
        Header::Hello { version: self.version, length: list.len() as u64 }.put(out);
        out.extend_from_slice(&list);
    }

    /// Decodes the hello at the front of `bytes`, and returns it with its length. Returns `None` if it is
    /// incomplete. A missing limit counts as zero, and unknown entries are skipped.
    pub(crate) fn get(bytes: &[u8]) -> Result<Option<Decoded<Self>>, HelloError> {
        let mut rest = bytes;
        let (version, length) = match Decoder::default().next(&mut rest)? {
            None => return Ok(None),
            Some(Header::Hello { version: 0, .. }) => return Err(HelloError::Version),
            Some(Header::Hello { version, length }) => (version, length),
            Some(_) => return Err(HelloError::Other),
        };
        let list_bytes = usize::try_from(length).ok().filter(|length| *length <= LIMIT_LIST_BYTES_MAX);
        let list_bytes = list_bytes.ok_or(HelloError::Long(length))?;
        let Some((mut list, after_hello)) = rest.split_at_checked(list_bytes) else { return Ok(None) };
        let mut hello = Self { version: version.min(VERSION), ..Self::new(Limits::default()) };
        while !list.is_empty() {
            let (number, value) = (take_varint(&mut list)?, take_varint(&mut list)?);
            let value = u32::try_from(value).unwrap_or(u32::MAX);
            match number {
                1 => hello.limits.channel_window = value,
                2 => hello.limits.session_window = value,
                3 => hello.limits.channels_max = value,
                4 => hello.process = Some(value),
                5 => hello.has_verified_process = value != 0,
                _ => {}
            }
        }
        Ok(Some(Decoded { value: hello, end: bytes.len() - after_hello.len() }))
    }
}

/// Appends the dialer's decision whether to continue without TLS. It is sent only if the acceptor has
/// verified the dialer's process.
pub(crate) fn put_plain(out: &mut BytesMut, ends_tls: bool) {
    Header::Plain { ends_tls }.put(out);
}

/// Decodes the frame written by `put_plain`. Returns `None` if it is incomplete.
pub(crate) fn get_plain(mut bytes: &[u8]) -> Result<Option<bool>, HelloError> {
    match Decoder::default().next(&mut bytes)? {
        None => Ok(None),
        Some(Header::Plain { ends_tls }) if bytes.is_empty() => Ok(Some(ends_tls)),
        Some(_) => Err(HelloError::Other),
    }
}

fn take_varint(list: &mut &[u8]) -> Result<u64, FrameError> {
    let read = varint::get(list).map_err(|InvalidVarint| FrameError::Number)?;
    let Decoded { value: number, end: length } = read.ok_or(FrameError::Number)?;
    *list = &list[length..];
    Ok(number)
}
