//! Accepting sessions over QUIC.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use async_trait::async_trait;
use quinn::{Connection, ConnectionError, VarInt};
use tokio::time::timeout;

use super::{
    CONFIRMED,
    bound::{BoundSocket, address},
    crypto, join, reason,
    session::QuicSession,
};
use crate::{
    Address, Arrival, HandshakeError, Incoming, Listener,
    tls::{Admission, HandshakeSetup},
};

#[derive(Debug)]
pub(super) struct QuicListener(pub(super) Arc<BoundSocket>);

#[async_trait]
impl Listener for QuicListener {
    async fn accept(&self) -> Option<Incoming> {
        let incoming = tokio::select! {
            biased;
            () = self.0.listening.cancelled() => return None,
            incoming = self.0.endpoint.accept() => incoming?,
        };
        let remote_address = address(incoming.remote_address());
        let handshake = Box::pin(handshake(Arc::clone(&self.0), incoming, remote_address.clone()));
        Some(Incoming { remote_address, handshake })
    }

    fn local_address(&self) -> Address {
        address(self.0.local_addr())
    }

    fn close(&self) {
        self.0.listening.cancel();
        self.0.endpoint.set_server_config(None);
    }
}

async fn handshake(
    socket: Arc<BoundSocket>,
    incoming: quinn::Incoming,
    remote: Address,
) -> Result<Arrival, HandshakeError> {
    let failed = |reason: String| HandshakeError::Transport { remote: remote.clone(), reason };
    // If joining hosts are admitted, `admission` records whether this peer is one, and its key.
    let admission = socket.admits_newcomers.load(Relaxed).then(Arc::<Admission>::default);
    let acceptor = socket.tls.acceptor(admission.as_ref());
    // The handshake stores the result of checking the peer's certificate in `verdict`.
    let HandshakeSetup { config: tls, verdict } = acceptor.map_err(|error| failed(error.to_string()))?;
    let panic = crypto::CaughtPanic::default();
    let tls = crypto::server(tls, &panic).map_err(|error| failed(error.to_string()))?;
    let config = socket.accepting.as_ref().map(|base| {
        let mut config = base.clone();
        config.crypto = tls;
        Arc::new(config)
    });
    let config = config.ok_or_else(|| failed("this endpoint does not listen".to_owned()))?;
    let established = timeout(socket.config.handshake_timeout, establish(incoming, config)).await;
    panic.resume();
    let connection = match established {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return Err(reason::handshake_error(&error, &verdict, remote)),
        Err(_elapsed) => return Err(HandshakeError::TimedOut { remote }),
    };
    if let Some(proven_key) =
        admission.as_ref().and_then(|admission| join::proven_key(admission, &connection))
    {
        let receiving = join::receive(connection.clone(), proven_key, remote.clone());
        let received = timeout(socket.config.handshake_timeout, receiving).await;
        return received.unwrap_or(Err(HandshakeError::TimedOut { remote })).map(Arrival::Newcomer);
    }
    match verdict.get() {
        Some(Ok(peer)) => {
            connection.set_receive_window(VarInt::from_u32(socket.config.session_window));
            Ok(Arrival::Session(Arc::new(QuicSession::new(connection, peer.clone(), &socket))))
        }
        Some(Err(_)) | None => Err(failed("the handshake ended without a certificate check".to_owned())),
    }
}

/// Accepts the connection, and confirms to the dialer that we have accepted its certificate.
async fn establish(
    incoming: quinn::Incoming,
    config: Arc<quinn::ServerConfig>,
) -> Result<Connection, ConnectionError> {
    let connection = incoming.accept_with(config)?.await?;
    let mut confirmation = connection.open_uni().await?;
    // Ignore errors: these calls fail only if the connection fails, which the session reports to its user.
    drop(confirmation.write_all(&[CONFIRMED]).await);
    drop(confirmation.finish());
    Ok(connection)
}
