//! The [`Listener`] trait, which accepts sessions, and handshake errors.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use crate::{Address, CertificateRefused, Newcomer, Session};

/// Accepts sessions on one address.
#[async_trait]
pub trait Listener: fmt::Debug + Send + Sync + 'static {
    /// Waits for the next incoming peer. Returns it before the handshake, so that a slow handshake does not
    /// delay other peers. Returns `None` when the listener is closed.
    ///
    /// # Cancel safety
    /// Cancel safe: no peer is lost.
    async fn accept(&self) -> Option<Incoming>;

    /// The bound address, including the port that the OS assigned.
    fn local_address(&self) -> Address;

    /// Stops accepting peers. Existing sessions stay open.
    fn close(&self);
}

/// An incoming peer. Await [`Incoming::handshake`] to get the session, or drop the value to reject the peer.
pub struct Incoming {
    /// The peer's address, which is not authenticated.
    pub remote_address: Address,
    pub(crate) handshake: BoxFuture<'static, Result<Arrival, HandshakeError>>,
}

/// The result of a successful incoming handshake.
#[derive(Debug)]
pub enum Arrival {
    /// A session with a node or client of the mesh.
    Session(Arc<dyn Session>),
    /// A joining host that requests a certificate. Only returned by an endpoint that admits joining hosts:
    /// see [`QuicEndpoint::admit_newcomers`](crate::QuicEndpoint::admit_newcomers).
    Newcomer(Newcomer),
}

impl Incoming {
    /// Completes the handshake. It always finishes in bounded time, with a session, a rejection or a timeout.
    ///
    /// # Errors
    /// [`HandshakeError`] reports which side rejected the other and why. No state is left behind. Report the
    /// error to the local operator: the peer is unauthenticated, so only the operator can tell whether the
    /// rejection matters.
    ///
    /// # Cancel safety
    /// Cancelling rejects the peer.
    pub async fn handshake(self) -> Result<Arc<dyn Session>, HandshakeError> {
        match self.handshake.await? {
            Arrival::Session(session) => Ok(session),
            Arrival::Newcomer(newcomer) => Err(HandshakeError::Refused {
                remote: newcomer.remote_address().clone(),
                reason: CertificateRefused::Missing.to_string(),
            }),
        }
    }

    /// Like [`handshake`](Self::handshake), but also returns joining hosts that request a certificate.
    ///
    /// # Errors
    /// See [`handshake`](Self::handshake).
    ///
    /// # Cancel safety
    /// See [`handshake`](Self::handshake).
    pub async fn arrival(self) -> Result<Arrival, HandshakeError> {
        self.handshake.await
    }
}

/// An error from an incoming handshake. No state is left behind.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// We rejected the peer's certificate, or the peer presented none.
    #[error("refused {remote}: {reason}")]
    Refused {
        /// The address of the peer.
        remote: Address,
        /// A human-readable description of the problem with the certificate.
        reason: String,
    },
    /// The peer rejected our certificate.
    #[error("{remote} refused us: {reason}")]
    RefusedByPeer {
        /// The address of the peer.
        remote: Address,
        /// A human-readable description of the peer's reason.
        reason: String,
    },
    /// The peer did not complete the handshake within the timeout.
    #[error("{remote} did not complete the handshake in time")]
    TimedOut {
        /// The address of the peer.
        remote: Address,
    },
    /// The peer closed the connection during the handshake without giving a reason. It may have connected
    /// over another path.
    #[error("{remote} abandoned the handshake")]
    GaveUp {
        /// The address of the peer.
        remote: Address,
    },
    /// The transport failed.
    #[error("handshake with {remote} failed: {reason}")]
    Transport {
        /// The address of the peer.
        remote: Address,
        /// A description of the failure.
        reason: String,
    },
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").field("remote_address", &self.remote_address).finish_non_exhaustive()
    }
}
