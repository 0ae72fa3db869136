//! The [`Session`] trait, which every transport implements.
//!
//! A [`Session`] is an authenticated connection between two nodes. It carries [`Channel`]s: ordered,
//! flow-controlled, bidirectional byte streams that either side can open. The layers above this crate use
//! only these types; `tests/transports` runs one suite against every implementation.

use std::{fmt, time::Duration};

use async_trait::async_trait;

use crate::{Address, Channel, PeerIdentity};

/// Maximum length of a close reason sent to the peer, in bytes. Longer reasons are truncated.
pub(crate) const REASON_BYTES_MAX: usize = 256;

/// An authenticated connection to one peer, which carries channels and is shared by all its users.
///
/// Dropping the last handle closes the session with [`CloseCode::DROPPED`].
#[async_trait]
pub trait Session: fmt::Debug + Send + Sync + 'static {
    /// Opens a channel. Waits while the peer's channel limit is reached.
    ///
    /// The peer sees a channel when its first bytes arrive, so the side that opens a channel must write
    /// first.
    ///
    /// # Errors
    /// The session has closed.
    ///
    /// # Cancel safety
    /// Cancel safe: a cancelled call opens no channel.
    async fn open(&self) -> Result<Channel, SessionClosed>;

    /// Waits for the next channel that the peer opened. Channels are returned in the order in which they were
    /// opened.
    ///
    /// # Errors
    /// The session has closed.
    ///
    /// # Cancel safety
    /// Cancel safe: no channel is lost.
    async fn accept(&self) -> Result<Channel, SessionClosed>;

    /// Closes the session and all its channels immediately. The peer receives `code` and the first 256 bytes
    /// of `reason`. A second call does nothing.
    fn close(&self, code: CloseCode, reason: &str);

    /// Waits until the session is closed, and returns the reason. Later calls return the same reason
    /// immediately.
    ///
    /// # Cancel safety
    /// Cancel safe.
    async fn closed(&self) -> SessionClosed;

    /// The identity of the peer, proven by the handshake.
    fn peer(&self) -> &PeerIdentity;

    /// The address of this side, as the transport sees it.
    fn local_address(&self) -> Address;

    /// The address of the peer, as the transport sees it. It may change while the session is open.
    fn remote_address(&self) -> Address;

    /// Returns statistics about the network path.
    fn stats(&self) -> SessionStats;
}

/// Statistics about the network path of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionStats {
    /// The smoothed round-trip time; zero if the transport does not measure it.
    pub round_trip: Duration,
    /// The shortest sample of the round-trip time, if the transport keeps it.
    pub min_round_trip: Option<Duration>,
    /// Bytes sent on the path, overhead included.
    pub bytes_sent: u64,
    /// Bytes received on the path, overhead included. This never decreases, and counts only bytes from the
    /// peer's process: QUIC acknowledgements count, but TCP acknowledgements from the peer's kernel do not.
    pub bytes_received: u64,
    /// Packets declared lost.
    pub packets_lost: u64,
}

/// A code that tells the peer why a session was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CloseCode(pub u32);

impl CloseCode {
    /// The last handle was dropped.
    pub const DROPPED: Self = Self(0);
    /// The node is shutting down.
    pub const SHUTDOWN: Self = Self(1);
    /// A newer session, or a newer incarnation of the peer, replaces this session.
    pub const REPLACED: Self = Self(2);
    /// The peer violated the protocol; the reason gives details.
    pub const PROTOCOL: Self = Self(3);
    /// The peer exceeded a limit.
    pub const LIMIT: Self = Self(4);
    /// The peer is not the expected node. Only the layers above use this code, because a dial with an
    /// expected id already fails in the handshake.
    pub const UNEXPECTED_PEER: Self = Self(5);
    /// The certificate of the peer was revoked.
    pub const REVOKED: Self = Self(6);
    /// The certificate of the peer has expired, or its CA is no longer trusted.
    pub const UNTRUSTED: Self = Self(7);
}

/// The reason why a session closed. The session is no longer usable, but a new one may be dialled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionClosed {
    /// This side closed the session.
    #[error("closed here ({code}){}", reason_suffix(reason))]
    Local {
        /// The code that we sent.
        code: CloseCode,
        /// The reason that we sent.
        reason: String,
    },
    /// The peer closed the session deliberately.
    #[error("closed by the peer ({code}){}", reason_suffix(reason))]
    Peer {
        /// The code that the peer sent.
        code: CloseCode,
        /// The reason that the peer sent. This is untrusted input.
        reason: String,
    },
    /// Nothing was received for the idle timeout: the peer was killed, or the network path is
    /// broken.
    #[error("the peer stopped responding")]
    Silent,
    /// The byte stream ended without a close frame: the peer was killed, or something on the path closed the
    /// connection.
    #[error("the connection ended: the peer was killed, or the network path failed")]
    Cut,
    /// The peer has restarted and does not know this session.
    #[error("the peer restarted")]
    Restarted,
    /// The peer rejected our certificate after the handshake had started.
    #[error("the peer refused us: {0}")]
    Refused(String),
    /// The transport failed.
    #[error("transport failed: {0}")]
    Transport(String),
    /// The task that drives the session panicked with this message, which `Display` omits.
    #[error("the session's driver panicked")]
    Panicked(String),
}

// === impl CloseCode ===

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::DROPPED => "no longer used",
            Self::SHUTDOWN => "shutdown",
            Self::REPLACED => "replaced by another session",
            Self::PROTOCOL => "protocol error",
            Self::LIMIT => "limit exceeded",
            Self::UNEXPECTED_PEER => "not the expected node",
            Self::REVOKED => "certificate revoked",
            Self(unknown) => return write!(f, "code {unknown}"),
        })
    }
}

/// Formats the reason to follow the code in a message.
fn reason_suffix(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}

/// Truncates a close reason to the maximum length that is sent.
pub(crate) fn shorten_reason(reason: &str) -> &str {
    &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_code_is_displayed_in_words() {
        for (code, reason, message) in [
            (
                CloseCode::SHUTDOWN,
                "the node is stopping",
                "closed by the peer (shutdown): the node is stopping",
            ),
            (CloseCode::DROPPED, "", "closed by the peer (no longer used)"),
            (CloseCode(77), "of a newer version", "closed by the peer (code 77): of a newer version"),
        ] {
            assert_eq!(SessionClosed::Peer { code, reason: reason.to_owned() }.to_string(), message);
        }
    }
}
