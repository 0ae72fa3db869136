//! Connects to custom protocols on other nodes.

use std::sync::Arc;

use rustls_pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{
    connect::{Connected, connect_and_handshake},
    reason::{self, SetupError},
    sessions::{SERVER_NAME, Sessions},
    wire::WireError,
};
use crate::{
    Address, DialError, NodeId,
    sniff::{Visitor, VisitorStream},
    tls::HandshakeSetup,
};

/// Connects to the handler of `protocol` on the node at `address`, and returns the connection as a
/// [`Visitor`].
pub(super) async fn dial(
    sessions: &Sessions,
    address: &Address,
    protocol: &[u8],
    expected: Option<NodeId>,
) -> Result<Visitor, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    connect_and_handshake(address, &sessions.config, |Connected { stream, ends }| async {
        let dialer = sessions.tls.dialer(protocol, expected);
        // The handshake stores the result of checking the peer's certificate in `verdict`.
        let HandshakeSetup { config, verdict } = dialer.map_err(|error| failed(error.to_string()))?;
        let name = ServerName::try_from(SERVER_NAME).expect("the server name is valid");
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let connected = timeout(sessions.config.handshake_timeout, connecting).await;
        let connected = connected.map_err(|_elapsed| DialError::Unreachable(address.clone()))?;
        // The number of received bytes is unknown here. Pass 1, because with 0 a closed connection would be
        // reported as a peer that is not accepting sessions.
        let refused = |error| reason::dial_error(&setup_error(error), &verdict, 1, address);
        let stream = VisitorStream::new(Box::new(connected.map_err(refused)?));
        let peer = verdict.get().and_then(|verdict| verdict.clone().ok());
        Ok(Visitor { stream, peer, remote_address: ends.remote })
    })
    .await
}

/// Converts an I/O error, extracting the TLS error if TLS failed rather than the stream.
fn setup_error(error: std::io::Error) -> SetupError {
    match error.downcast::<rustls::Error>() {
        Ok(error) => WireError::Tls(error).into(),
        Err(error) => WireError::Stream(error).into(),
    }
}
