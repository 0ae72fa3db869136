//! The interface of a session, whatever transport carries it.
//!
//! A [`Session`] is an authenticated association of two nodes. It carries [`Channel`]s:
//! ordered, flow-controlled, bidirectional streams of bytes. Either side can open them. Everything
//! above this crate is written against these types; `tests/conformance.rs` runs one suite against
//! every implementation.

use std::{fmt, time::Duration};

use async_trait::async_trait;

use crate::{Address, Channel, PeerIdentity};

/// The longest close reason that is sent to the peer, in bytes. Longer reasons are truncated.
pub(crate) const REASON_BYTES_MAX: usize = 256;

/// An authenticated association with one peer, shared by everything that uses it.
///
/// Dropping the last handle closes the session with [`CloseCode::DROPPED`].
#[async_trait]
pub trait Session: fmt::Debug + Send + Sync + 'static {
    /// Opens a channel. Waits while the peer allows no further channel.
    ///
    /// The peer learns of a channel when its first bytes arrive, so the side that opens a channel
    /// writes first.
    ///
    /// # Errors
    /// The session has ended.
    ///
    /// # Cancel safety
    /// Cancelling opens no channel.
    async fn open(&self) -> Result<Channel, SessionClosed>;

    /// Waits for the next channel that the peer opened. Channels come in the order of opening.
    ///
    /// # Errors
    /// The session has ended.
    ///
    /// # Cancel safety
    /// Cancelling loses no channel.
    async fn accept(&self) -> Result<Channel, SessionClosed>;

    /// Closes the session and all its channels at once. The peer receives `code` and the first 256
    /// bytes of `reason`. A second call does nothing.
    fn close(&self, code: CloseCode, reason: &str);

    /// Resolves with the reason when the session has ended. Later calls return the same reason at
    /// once.
    ///
    /// # Cancel safety
    /// Cancelling changes nothing.
    async fn closed(&self) -> SessionClosed;

    /// The identity of the peer, proven by the handshake.
    fn peer(&self) -> &PeerIdentity;

    /// The address of this side, as the transport sees it.
    fn local_address(&self) -> Address;

    /// The address of the peer, as the transport sees it. It may change while the session is open.
    fn remote_address(&self) -> Address;

    /// What the transport knows about the network path.
    fn stats(&self) -> SessionStats;
}

/// What a transport knows about the network path of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionStats {
    /// The smoothed round-trip time; zero if the transport does not measure it.
    pub round_trip: Duration,
    /// Bytes sent on the path, overhead included.
    pub bytes_sent: u64,
    /// Bytes received on the path, overhead included. It never shrinks, and grows only by what the peer's
    /// process sends: acknowledgements of QUIC count, those of the peer's kernel for TCP do not.
    pub bytes_received: u64,
    /// Packets declared lost.
    pub packets_lost: u64,
}

/// Why a side ended a session, as a number that is sent to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CloseCode(pub u32);

impl CloseCode {
    /// The last handle was dropped.
    pub const DROPPED: Self = Self(0);
    /// The node is shutting down.
    pub const SHUTDOWN: Self = Self(1);
    /// A newer session, or a newer incarnation of the peer, replaces this session.
    pub const REPLACED: Self = Self(2);
    /// The peer broke the protocol; the reason says how.
    pub const PROTOCOL: Self = Self(3);
    /// The peer exceeded a limit.
    pub const LIMIT: Self = Self(4);
    /// The peer is not the node that was expected. Only the layers above use this code: a dial with
    /// an expected id fails in the handshake already.
    pub const UNEXPECTED_PEER: Self = Self(5);
    /// The certificate of the peer was revoked.
    pub const REVOKED: Self = Self(6);
}

/// Why a session ended. The session cannot be used any more; a new one may be dialled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionClosed {
    /// This side closed it.
    #[error("closed here ({code}){}", after(reason))]
    Local {
        /// The code that we sent.
        code: CloseCode,
        /// The reason that we sent.
        reason: String,
    },
    /// The peer closed the session deliberately.
    #[error("closed by the peer ({code}){}", after(reason))]
    Peer {
        /// The code that the peer sent.
        code: CloseCode,
        /// The reason that the peer sent. Do not trust it.
        reason: String,
    },
    /// Nothing was received for the idle timeout: the peer was killed, or the network path is
    /// broken.
    #[error("the peer fell silent")]
    Silent,
    /// The byte stream ended without a last word from the peer: the peer was killed, or something
    /// on the path has cut the stream.
    #[error("the connection ended: the peer was killed, or the path was cut")]
    Cut,
    /// The peer has restarted and does not know this session.
    #[error("the peer restarted")]
    Restarted,
    /// The peer refused our certificate after the handshake had begun.
    #[error("the peer refused us: {0}")]
    Refused(String),
    /// The transport failed.
    #[error("transport failed: {0}")]
    Transport(String),
}

// === impl CloseCode ===

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::DROPPED => "not used any more",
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

/// The reason, as it follows the code in a sentence.
fn after(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}

/// Cuts a close reason to the length that is sent.
pub(crate) fn shorten_reason(reason: &str) -> &str {
    &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_of_a_close_is_told_in_words() {
        for (code, reason, told) in [
            (CloseCode::SHUTDOWN, "the node stops", "closed by the peer (shutdown): the node stops"),
            (CloseCode::DROPPED, "", "closed by the peer (not used any more)"),
            (CloseCode(77), "of a newer version", "closed by the peer (code 77): of a newer version"),
        ] {
            assert_eq!(SessionClosed::Peer { code, reason: reason.to_owned() }.to_string(), told);
        }
    }
}
