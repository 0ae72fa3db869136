//! Sends join requests over QUIC.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig};
use rustls_pki_types::CertificateDer;
use tokio::time::timeout;

use super::{
    QuicConfig, crypto,
    dial::{SERVER_NAME, establish},
    reason, socket,
};
use crate::{
    Address, DialError, Invitation, PrivateKey,
    hosts::resolve,
    identity::{ANSWER_BYTES_MAX, JoinAnswer},
    tls::{JoinSetup, joining},
};

/// Time limit for a node to reach the CA and respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The socket buffer size, in bytes. The socket only receives one small response.
const BUFFER_BYTES: usize = 64 << 10;

/// The response of an authenticated node of the mesh.
pub(crate) struct JoinReply {
    pub(crate) answer: JoinAnswer,
    /// The mesh's root CA certificate.
    pub(crate) authority: CertificateDer<'static>,
}

/// Requests a certificate for `key` from the node at `address`. The request is sent only after the node has
/// proven that it belongs to the invitation's mesh.
pub(crate) async fn ask_for_certificate(
    address: &Address,
    invitation: &Invitation,
    key: &PrivateKey,
) -> Result<JoinReply, DialError> {
    if !matches!(address, Address::Quic { .. }) {
        return Err(DialError::Scheme(address.clone()));
    }
    let found = resolve(address, QuicConfig::lan().handshake_timeout).await?;
    let mut failure = DialError::Unreachable(address.clone());
    for socket in found {
        match request_from(address, socket, invitation, key).await {
            Ok(reply) => return Ok(reply),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn request_from(
    address: &Address,
    remote: SocketAddr,
    invitation: &Invitation,
    key: &PrivateKey,
) -> Result<JoinReply, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    let transport_error = |error: &dyn std::fmt::Display| failed(error.to_string());
    let JoinSetup { config: tls, verifier } =
        joining(invitation, key).map_err(|error| transport_error(&error))?;
    let panic = crypto::CaughtPanic::default();
    let mut config = ClientConfig::new(crypto::client(tls, &panic).map_err(|error| transport_error(&error))?);
    config.transport_config(QuicConfig::lan().dialing()).token_store(Arc::new(quinn::NoneTokenStore));
    let endpoint = endpoint().map_err(|error| transport_error(&error))?;
    let connecting =
        endpoint.connect_with(config, remote, SERVER_NAME).map_err(|error| transport_error(&error))?;
    let established = timeout(QuicConfig::lan().handshake_timeout, establish(connecting)).await;
    panic.resume();
    let connection = match established {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return Err(reason::join_error(&error, verifier.verdict(), address)),
        Err(_elapsed) => return Err(DialError::Unreachable(address.clone())),
    };
    let authority =
        verifier.authority().ok_or_else(|| failed("the node's certificate was not checked".to_owned()))?;
    let request = invitation.request(&key.public_key()).encode();
    Ok(JoinReply { answer: send_request(&connection, address, &request).await?, authority })
}

/// Sends a request to an authenticated node, reads the response, and closes the connection.
pub(super) async fn send_request(
    connection: &Connection,
    address: &Address,
    request: &[u8],
) -> Result<JoinAnswer, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    let answer = timeout(RESPONSE_TIMEOUT, exchange(connection, request)).await;
    connection.close(crate::CloseCode::DROPPED.0.into(), b"");
    let answer = answer.map_err(|_elapsed| failed("the node did not respond in time".to_owned()))?;
    JoinAnswer::decode(&answer.map_err(failed)?)
        .ok_or_else(|| failed("the node's response is malformed".to_owned()))
}

/// Sends the request, and reads the response.
async fn exchange(connection: &Connection, request: &[u8]) -> Result<Vec<u8>, String> {
    let (mut send, mut recv) = connection.open_bi().await.map_err(|error| error.to_string())?;
    send.write_all(request).await.map_err(|error| error.to_string())?;
    // Ignore the error: `finish` fails only if the node has stopped reading, and the response then gives the
    // reason.
    drop(send.finish());
    recv.read_to_end(ANSWER_BYTES_MAX).await.map_err(|error| error.to_string())
}

fn endpoint() -> std::io::Result<Endpoint> {
    let runtime = quinn::default_runtime()
        .ok_or_else(|| std::io::Error::other("joining needs a running tokio runtime"))?;
    Endpoint::new(EndpointConfig::default(), None, socket::bind_any(BUFFER_BYTES)?, runtime)
}
