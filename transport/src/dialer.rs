//! The [`Dialer`] trait, which opens sessions, and its errors.

use std::{fmt, io, net::SocketAddr, sync::Arc};

use async_trait::async_trait;

use crate::{Address, NodeId, Session};

/// Opens sessions to addresses of the schemes that it supports.
#[async_trait]
pub trait Dialer: fmt::Debug + Send + Sync + 'static {
    /// Opens a session to `address`. If `expected` is set, a peer that authenticates with a different id is
    /// rejected.
    ///
    /// Resolves only after both sides have accepted each other, so it also fails if the peer rejects *us*.
    ///
    /// # Errors
    /// [`DialError`] reports which side rejected the other and why, or that the handshake timed out.
    ///
    /// # Cancel safety
    /// Cancelling aborts the dial. If the peer has already accepted, it sees the session close.
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError>;
}

/// The reason of [`DialError::not_accepting`].
const NOT_ACCEPTING: &str = "it is not accepting sessions";

/// An error from dialling an address. No state is left behind, so it is safe to retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// This dialer does not support the scheme of the address.
    #[error("{0}: no transport supports this scheme")]
    Scheme(Address),
    /// The host name could not be resolved.
    #[error("{address}: cannot resolve: {source}")]
    Resolve {
        /// The address that was dialled.
        address: Address,
        /// The resolver error.
        source: io::Error,
    },
    /// The local socket cannot reach the address: the IP families differ, or there is no route.
    #[error("{address}: cannot be reached from {own}: {source}")]
    NoRoute {
        /// The address that was dialled.
        address: Address,
        /// The address of the local socket.
        own: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
    /// There was no response within the handshake timeout.
    #[error("{0}: no answer")]
    Unreachable(Address),
    /// The connection was refused, or the Unix socket does not exist.
    #[error("{0}: nothing is listening there")]
    NobodyListens(Address),
    /// We rejected the peer's certificate.
    #[error("{address}: we refused the peer: {reason}")]
    RefusedPeer {
        /// The address that was dialled.
        address: Address,
        /// A human-readable description of the problem with the certificate.
        reason: String,
    },
    /// The peer rejected our certificate.
    #[error("{address}: the peer refused us: {reason}")]
    RefusedByPeer {
        /// The address that was dialled.
        address: Address,
        /// A human-readable description of the peer's reason.
        reason: String,
    },
    /// The peer is not the expected node.
    #[error("{address}: expected node {expected}, but {found} answered")]
    UnexpectedPeer {
        /// The address that was dialled.
        address: Address,
        /// The id that we expected.
        expected: NodeId,
        /// The id of the node that responded.
        found: NodeId,
    },
    /// The transport failed.
    #[error("{address}: {reason}")]
    Transport {
        /// The address that was dialled.
        address: Address,
        /// A description of the failure.
        reason: String,
    },
}

impl DialError {
    pub(crate) fn not_accepting(address: Address) -> Self {
        Self::RefusedByPeer { address, reason: NOT_ACCEPTING.to_owned() }
    }

    /// Whether the peer refused the dial regardless of our certificate, because it is shutting down or has too
    /// many handshakes in progress.
    #[must_use]
    pub fn is_not_accepting(&self) -> bool {
        matches!(self, Self::RefusedByPeer { reason, .. } if reason == NOT_ACCEPTING)
    }
}
