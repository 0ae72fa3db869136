//! The join protocol over a byte stream. Both sides run the same TLS handshake as for a session, with the
//! protocol `qmesh-join/1`, and then send one message each.

use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    StreamConfig,
    connect::{Connected, connect_and_handshake},
    greeting::tls_handshake,
    reason::{self, SetupError},
    sessions::client,
    wire::Wire,
};
use crate::{
    Address, DialError, Invitation, PrivateKey,
    identity::{ANSWER_BYTES_MAX, JoinAnswer, REQUEST_BYTES_MAX},
    join::{CertificateRequest, Newcomer},
    mux::{Batch, get_message, put_message},
    quic::JoinReply,
    tls::{HandshakeSetup, JOIN_PROTOCOL, JoinSetup, ProvenKey, Tls, Verdict, joining},
};

/// Time limit for a node to prove that it belongs to the mesh.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a node to reach the CA and respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

// === the responding node ===

/// Reads a joining host's request.
pub(super) async fn receive(
    wire: &mut Wire,
    received: &mut BytesMut,
    proven_key: &ProvenKey,
) -> Result<CertificateRequest, SetupError> {
    let request = read(wire, received, REQUEST_BYTES_MAX).await?;
    proven_key.request(&request).ok_or(SetupError::NoRequest)
}

/// Builds the handle for a joining host that has sent `request` and is waiting for the response.
pub(super) fn into_newcomer(wire: Wire, request: CertificateRequest, remote: Address) -> Newcomer {
    // The mutex makes the closure `Sync`, since the response may be sent from another thread.
    let wire = Mutex::new(wire);
    Newcomer::new(request, remote, move |answer| {
        let mut wire = wire.into_inner();
        write(&mut wire, &answer.encode());
        Box::pin(wire.close_gracefully(Batch::default()))
    })
}

// === the joining host ===

/// Requests a certificate for `key` from the node at `address`. The request is sent only after the node has
/// proven that it belongs to the invitation's mesh.
pub(crate) async fn ask_for_certificate(
    address: &Address,
    invitation: &Invitation,
    key: &PrivateKey,
) -> Result<JoinReply, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    let config = StreamConfig::lan();
    connect_and_handshake(address, &config, |connected| async {
        let JoinSetup { config: tls, verifier } =
            joining(invitation, key).map_err(|error| failed(error.to_string()))?;
        let request = invitation.request(&key.public_key()).encode();
        let answer = send_request(connected, tls, verifier.verdict(), address, &request).await?;
        let authority = verifier
            .authority()
            .ok_or_else(|| failed("the node's certificate was not checked".to_owned()))?;
        Ok(JoinReply { answer, authority })
    })
    .await
}

/// Asks the node at `address` to renew our expired certificate.
pub(super) async fn request_renewal(
    address: &Address,
    tls: &Tls,
    config: &StreamConfig,
) -> Result<JoinAnswer, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    connect_and_handshake(address, config, |connected| async {
        let dialer = tls.dialer(JOIN_PROTOCOL, None);
        // The handshake stores the result of checking the peer's certificate in `verdict`.
        let HandshakeSetup { config, verdict } = dialer.map_err(|error| failed(error.to_string()))?;
        // An empty request means: renew the certificate presented in the handshake.
        send_request(connected, config, &verdict, address, &[]).await
    })
    .await
}

async fn send_request(
    connected: Connected,
    config: rustls::ClientConfig,
    verdict: &Verdict,
    address: &Address,
    request: &[u8],
) -> Result<JoinAnswer, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    let tls = client(config).map_err(|error| failed(error.to_string()))?;
    let mut wire = Wire::new(connected.stream, tls);
    let handshake = timeout(HANDSHAKE_TIMEOUT, tls_handshake(&mut wire)).await;
    let handshake = handshake.map_err(|_elapsed| DialError::Unreachable(address.clone()))?;
    let refused = |error, received| reason::join_error(&error, verdict, received, address);
    let mut received = handshake.map_err(|error| refused(error, wire.received))?;
    write(&mut wire, request);
    let answer = timeout(RESPONSE_TIMEOUT, read(&mut wire, &mut received, ANSWER_BYTES_MAX)).await;
    let answer = answer.map_err(|_elapsed| failed("the node did not respond in time".to_owned()))?;
    let answer = answer.map_err(|error| refused(error, wire.received))?;
    JoinAnswer::decode(&answer).ok_or_else(|| failed("the node's response is malformed".to_owned()))
}

// === messages ===

fn write(wire: &mut Wire, message: &[u8]) {
    let mut bytes = BytesMut::new();
    put_message(&mut bytes, message);
    wire.write(&bytes);
}

async fn read(wire: &mut Wire, received: &mut BytesMut, length_max: usize) -> Result<Vec<u8>, SetupError> {
    loop {
        if let Some(message) = get_message(received, length_max)? {
            return Ok(message.to_vec());
        }
        wire.send_and_receive(received).await?;
    }
}
