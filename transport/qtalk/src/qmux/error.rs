//! Session and channel errors.

use std::{any::Any, io, sync::Arc};

/// The reason why a session ended or failed to open a channel.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// This side closed the session.
    #[error("the session was closed on this side")]
    Closed,
    /// The peer closed the byte stream.
    #[error("the peer closed the connection")]
    PeerClosed,
    /// The byte stream failed.
    #[error("the connection failed: {0}")]
    Io(Arc<io::Error>),
    /// The peer violated the protocol, so this side closed the byte stream.
    #[error("the peer violated qtalk's qmux protocol: {0}")]
    Protocol(#[from] Violation),
    /// The peer did not read in time, so this side closed the byte stream. Queued data is lost.
    #[error("the peer did not read in time, so the connection was closed with data unsent")]
    Stalled,
    /// The peer responded with OPEN_FAILURE. The session stays open.
    #[error("the peer refused the channel: it has too many channels, or it accepts none")]
    Refused,
    /// This side has too many channels, or too many messages that the peer has not read. Nothing was sent,
    /// and the session stays open.
    #[error("the session has too many channels; retry when some have closed, or raise `channels_max`")]
    TooManyChannels,
    /// A task of the session panicked with this message, which `Display` omits.
    #[error("a task of the session panicked")]
    Panicked(Arc<str>),
}

/// An error reading from or writing to a channel.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChannelError {
    /// The peer closed the channel. A part of the write may have been sent.
    #[error("the peer closed the channel")]
    Closed,
    /// This side has already sent EOF. None of the data was sent.
    #[error("the channel was closed for writing on this side")]
    WriteClosed,
    /// The session ended. A part of the write may have been sent.
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// A protocol violation by the peer, which ends the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// The first byte of a message is not between 100 and 106.
    #[error("no message begins with the byte {0}; {advice}", advice = advice_for(*.0))]
    UnknownType(u8),
    /// A message refers to a channel id that was never allocated.
    #[error("channel {0} was never opened")]
    UnknownChannel(u32),
    /// DATA is longer than the packet size that this side advertised.
    #[error("DATA has {length} bytes, but the packet size is {packet_max}")]
    PacketExceeded {
        /// The length that DATA announced.
        length: u32,
        /// The packet size.
        packet_max: u32,
    },
    /// DATA exceeds the remaining window.
    #[error("DATA has {length} bytes, but the window has only {window} left")]
    WindowExceeded {
        /// The length that DATA announced.
        length: u32,
        /// The remaining window.
        window: u32,
    },
    /// A window grew past 2^32 - 1.
    #[error("a window grew past 2^32 - 1")]
    WindowOverflow,
    /// OPEN_CONFIRMATION has a packet size that is not between 9 and 2^31.
    #[error("the packet size {0} is not between 9 and 2^31")]
    PacketSize(u32),
    /// OPEN_CONFIRMATION or OPEN_FAILURE refers to a channel with no pending OPEN.
    #[error("channel {0} received a response to OPEN, but has no pending OPEN")]
    UnaskedAnswer(u32),
}

/// Guesses from an unexpected byte which server the peer is.
const fn advice_for(byte: u8) -> &'static str {
    match byte {
        b'H' => "the peer seems to speak HTTP: use the port of a qtalk listener, or ws:// for a WebSocket",
        b'I' => "the peer seems to speak NATS: use the port of a qtalk listener",
        0x15 => "the peer seems to speak TLS: use tls:// or wss://",
        _ => "check that the peer speaks qtalk's qmux",
    }
}

// === impl SessionError ===

impl From<io::Error> for SessionError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}

// === impl ChannelError ===

impl From<ChannelError> for io::Error {
    fn from(error: ChannelError) -> Self {
        let kind = match &error {
            ChannelError::Closed | ChannelError::WriteClosed => io::ErrorKind::BrokenPipe,
            ChannelError::Session(SessionError::Io(error)) => error.kind(),
            ChannelError::Session(SessionError::Protocol(_)) => io::ErrorKind::InvalidData,
            ChannelError::Session(SessionError::Stalled) => io::ErrorKind::TimedOut,
            ChannelError::Session(_) => io::ErrorKind::ConnectionAborted,
        };
        Self::new(kind, error)
    }
}

/// As in `qmesh-transport`, on which this crate depends only with the feature `carriers`.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("the panic has no text")
}
