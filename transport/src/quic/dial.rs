//! Opening sessions over QUIC.

use std::{net::SocketAddr, sync::Arc};

use async_trait::async_trait;
use quinn::{ClientConfig, Connecting, Connection, ConnectionError, ReadExactError};
use tokio::time::timeout;

use super::{CONFIRMED, bound::BoundSocket, crypto, join_client, reason, session::QuicSession, socket};
use crate::{
    Address, DialError, Dialer, NodeId, PeerIdentity, Session,
    hosts::{race_attempts, resolve},
    identity::JoinAnswer,
    tls::{HandshakeSetup, JOIN_PROTOCOL, PROTOCOL},
};

/// TLS requires a server name. This one has no meaning and is not sent.
pub(super) const SERVER_NAME: &str = "qmesh";

#[derive(Debug)]
pub(super) struct QuicDialer(pub(super) Arc<BoundSocket>);

/// A connection and its authenticated peer.
struct VerifiedConnection {
    connection: Connection,
    peer: PeerIdentity,
}

#[async_trait]
impl Dialer for QuicDialer {
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError> {
        let sockets = self.resolve(address).await?;
        race_attempts(address, sockets, |socket| self.attempt(address, socket, expected)).await
    }
}

impl QuicDialer {
    /// Resolves `address` to the socket addresses that our socket can reach. The result is never empty.
    async fn resolve(&self, address: &Address) -> Result<Vec<SocketAddr>, DialError> {
        if !matches!(address, Address::Quic { .. }) {
            return Err(DialError::Scheme(address.clone()));
        }
        let found = resolve(address, self.0.config.handshake_timeout).await?;
        let (mut reachable, mut route_error) = (Vec::new(), None);
        for socket in found {
            match socket::check_route(self.0.local_addr(), socket) {
                Ok(()) => reachable.push(socket),
                Err(source) => route_error = Some(source),
            }
        }
        match route_error {
            Some(source) if reachable.is_empty() => {
                Err(DialError::NoRoute { address: address.clone(), own: self.0.local_addr(), source })
            }
            _ => Ok(reachable),
        }
    }

    async fn attempt(
        &self,
        address: &Address,
        socket: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<Arc<dyn Session>, DialError> {
        let VerifiedConnection { connection, peer } =
            self.connect(address, socket, PROTOCOL, expected).await?;
        Ok(Arc::new(QuicSession::new(connection, peer, &self.0)))
    }

    /// Asks the node at `address` to renew our expired certificate.
    pub(super) async fn request_renewal(&self, address: &Address) -> Result<JoinAnswer, DialError> {
        let mut failure = DialError::Unreachable(address.clone());
        for socket in self.resolve(address).await? {
            match self.connect(address, socket, JOIN_PROTOCOL, None).await {
                Ok(VerifiedConnection { connection, .. }) => {
                    // An empty request means: renew the certificate presented in the handshake.
                    return join_client::send_request(&connection, address, &[]).await;
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn connect(
        &self,
        address: &Address,
        socket: SocketAddr,
        protocol: &[u8],
        expected: Option<NodeId>,
    ) -> Result<VerifiedConnection, DialError> {
        let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
        let dialer = self.0.tls.dialer(protocol, expected);
        // The handshake stores the result of checking the peer's certificate in `verdict`.
        let HandshakeSetup { config: tls, verdict } = dialer.map_err(|error| failed(error.to_string()))?;
        let panic = crypto::CaughtPanic::default();
        let mut config =
            ClientConfig::new(crypto::client(tls, &panic).map_err(|error| failed(error.to_string()))?);
        config.transport_config(Arc::clone(&self.0.dialing)).token_store(Arc::new(quinn::NoneTokenStore));
        let connecting = self.0.endpoint.connect_with(config, socket, SERVER_NAME);
        let connecting = connecting.map_err(|error| failed(error.to_string()))?;
        let established = timeout(self.0.config.handshake_timeout, establish(connecting)).await;
        panic.resume();
        let connection = match established {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return Err(reason::dial_error(&error, &verdict, address)),
            Err(_elapsed) => return Err(DialError::Unreachable(address.clone())),
        };
        match verdict.get() {
            Some(Ok(peer)) => Ok(VerifiedConnection { connection, peer: peer.clone() }),
            Some(Err(_)) | None => Err(failed("the handshake ended without a certificate check".to_owned())),
        }
    }
}

/// Connects, and waits for the acceptor to confirm that it has verified us. The confirmation is needed
/// because, in TLS 1.3, the dialer's handshake completes before the acceptor verifies it.
pub(super) async fn establish(connecting: Connecting) -> Result<Connection, ConnectionError> {
    let connection = connecting.await?;
    let mut confirmation = connection.accept_uni().await?;
    let mut byte = [0];
    match confirmation.read_exact(&mut byte).await {
        Ok(()) if byte == [CONFIRMED] => Ok(connection),
        Err(ReadExactError::ReadError(quinn::ReadError::ConnectionLost(error))) => Err(error),
        Ok(()) | Err(_) => {
            connection.close(crate::CloseCode::PROTOCOL.0.into(), b"bad confirmation");
            Err(ConnectionError::LocallyClosed)
        }
    }
}
