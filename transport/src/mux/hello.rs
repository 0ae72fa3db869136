//! The first frame of each side: the version of the frames, and what the sender allows.

use bytes::BytesMut;

use super::{
    frame::{Decoder, FrameError, Header},
    varint::{self, Decoded, NoNumber},
};

/// The version of the frames that this code writes. Both sides use the lower one of theirs.
const VERSION: u64 = 1;
/// The longest list of what a side allows, in bytes. Newer versions may add to the list. A longer list fails
/// the handshake.
const ALLOWED_BYTES_MAX: usize = 256;

/// What one side allows the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allowed {
    /// How many bytes of one channel may be under way or unread.
    pub(crate) channel_window: u32,
    /// How many bytes of all channels may be under way or unread.
    pub(crate) session_window: u32,
    /// How many channels the other side may have open at once.
    pub(crate) channels_max: u32,
}

/// The first frame of a side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    version: u64,
    pub(crate) allowed: Allowed,
    /// The process that speaks, on a socket within one host.
    pub(crate) process: Option<u32>,
    /// Whether the sender sees that the other side's process is the one at the other end.
    pub(crate) sees_process: bool,
}

/// Why bytes are not the first frame of a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the first frame is not the expected one")]
    Other,
    #[error("a first frame of {0} bytes")]
    Long(u64),
    #[error("the hello has no version")]
    Version,
}

// === impl Hello ===

impl Hello {
    pub(crate) const fn new(allowed: Allowed) -> Self {
        Self { version: VERSION, allowed, process: None, sees_process: false }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        let Allowed { channel_window, session_window, channels_max } = self.allowed;
        let mut list = BytesMut::new();
        let always = [Some(channel_window), Some(session_window), Some(channels_max)];
        let values = always.into_iter().chain([self.process, self.sees_process.then_some(1)]);
        for (number, value) in (1..).zip(values) {
            let Some(value) = value else { continue };
            varint::put(&mut list, number);
            varint::put(&mut list, value.into());
        }
        Header::Hello { version: self.version, length: list.len() as u64 }.put(out);
        out.extend_from_slice(&list);
    }

    /// Reads a hello at the front of `bytes`, and returns it with its length. `None` if the bytes end
    /// before it does. What is missing is not allowed; what is unknown is skipped.
    pub(crate) fn get(bytes: &[u8]) -> Result<Option<Decoded<Self>>, HelloError> {
        let mut rest = bytes;
        let (version, length) = match Decoder::default().next(&mut rest)? {
            None => return Ok(None),
            Some(Header::Hello { version: 0, .. }) => return Err(HelloError::Version),
            Some(Header::Hello { version, length }) => (version, length),
            Some(_) => return Err(HelloError::Other),
        };
        let fits = usize::try_from(length).ok().filter(|length| *length <= ALLOWED_BYTES_MAX);
        let fits = fits.ok_or(HelloError::Long(length))?;
        let Some((mut list, behind)) = rest.split_at_checked(fits) else { return Ok(None) };
        let mut hello = Self { version: version.min(VERSION), ..Self::new(Allowed::default()) };
        while !list.is_empty() {
            let (number, value) = (take(&mut list)?, take(&mut list)?);
            let value = u32::try_from(value).unwrap_or(u32::MAX);
            match number {
                1 => hello.allowed.channel_window = value,
                2 => hello.allowed.session_window = value,
                3 => hello.allowed.channels_max = value,
                4 => hello.process = Some(value),
                5 => hello.sees_process = value != 0,
                _ => {}
            }
        }
        Ok(Some(Decoded { value: hello, end: bytes.len() - behind.len() }))
    }
}

/// Appends the answer of a dialer whose process the acceptor sees: whether TLS ends here.
pub(crate) fn put_plain(out: &mut BytesMut, ends_tls: bool) {
    Header::Plain { ends_tls }.put(out);
}

/// Reads that answer. `None` if the bytes end before it does.
pub(crate) fn get_plain(mut bytes: &[u8]) -> Result<Option<bool>, HelloError> {
    match Decoder::default().next(&mut bytes)? {
        None => Ok(None),
        Some(Header::Plain { ends_tls }) if bytes.is_empty() => Ok(Some(ends_tls)),
        Some(_) => Err(HelloError::Other),
    }
}

fn take(list: &mut &[u8]) -> Result<u64, FrameError> {
    let read = varint::get(list).map_err(|NoNumber| FrameError::Number)?;
    let Decoded { value: number, end: length } = read.ok_or(FrameError::Number)?;
    *list = &list[length..];
    Ok(number)
}
