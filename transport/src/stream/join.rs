//! The join protocol over a byte stream. Both sides run the same TLS handshake as for a session, with the
//! protocol `qmesh-join/1`, and then send one message each.

use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    StreamConfig,
    connect::{Connected, reach},
    greeting::tls_handshake,
    reason::{self, GreetError},
    sessions::client,
    wire::Wire,
};
use crate::{
    Address, DialError, Invitation, PrivateKey,
    identity::{ANSWER_BYTES_MAX, JoinAnswer, REQUEST_BYTES_MAX},
    join::{CertificateRequest, Newcomer},
    mux::{Batch, get_message, put_message},
    quic::Answered,
    tls::{HandshakeSetup, JOIN_PROTOCOL, JoinSetup, Proven, Tls, Verdict, joining},
};

/// Time limit for a node to prove that it belongs to the mesh.
const HANDSHAKE_TIME: Duration = Duration::from_secs(5);
/// Time limit for a node to reach the CA and respond.
const ANSWER_TIME: Duration = Duration::from_secs(15);

// === the responding node ===

/// Reads a joining host's request.
pub(super) async fn receive(
    wire: &mut Wire,
    received: &mut BytesMut,
    proven: &Proven,
) -> Result<CertificateRequest, GreetError> {
    let request = read(wire, received, REQUEST_BYTES_MAX).await?;
    proven.request(&request).ok_or(GreetError::NoRequest)
}

/// Builds the handle for a joining host that has sent `request` and is waiting for the response.
pub(super) fn arrived(wire: Wire, request: CertificateRequest, remote: Address) -> Newcomer {
    // The response may be sent from another thread.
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
) -> Result<Answered, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    let config = StreamConfig::lan();
    reach(address, &config, |connected| async {
        let JoinSetup { config: tls, verifier } =
            joining(invitation, key).map_err(|error| failed(error.to_string()))?;
        let request = invitation.request(&key.public_key()).encode();
        let answer = ask_over(connected, tls, verifier.verdict(), address, &request).await?;
        let authority = verifier.authority().ok_or_else(|| failed("it was not checked".to_owned()))?;
        Ok(Answered { answer, authority })
    })
    .await
}

/// Asks the node at `address` to renew our expired certificate.
pub(super) async fn ask_again(
    address: &Address,
    tls: &Tls,
    config: &StreamConfig,
) -> Result<JoinAnswer, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    reach(address, config, |connected| async {
        let dialer = tls.dialer(JOIN_PROTOCOL, None);
        let HandshakeSetup { config, verdict } = dialer.map_err(|error| failed(error.to_string()))?;
        ask_over(connected, config, &verdict, address, &[]).await
    })
    .await
}

async fn ask_over(
    connected: Connected,
    config: rustls::ClientConfig,
    verdict: &Verdict,
    address: &Address,
    request: &[u8],
) -> Result<JoinAnswer, DialError> {
    let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
    let tls = client(config).map_err(|error| failed(error.to_string()))?;
    let mut wire = Wire::new(connected.stream, tls);
    let greeted = timeout(HANDSHAKE_TIME, tls_handshake(&mut wire)).await;
    let greeted = greeted.map_err(|_elapsed| DialError::Unreachable(address.clone()))?;
    let refused = |error, received| reason::join_error(&error, verdict, received, address);
    let mut received = greeted.map_err(|error| refused(error, wire.received))?;
    write(&mut wire, request);
    let answer = timeout(ANSWER_TIME, read(&mut wire, &mut received, ANSWER_BYTES_MAX)).await;
    let answer = answer.map_err(|_elapsed| failed("it has not answered in time".to_owned()))?;
    let answer = answer.map_err(|error| refused(error, wire.received))?;
    JoinAnswer::decode(&answer).ok_or_else(|| failed("its answer cannot be read".to_owned()))
}

// === messages ===

fn write(wire: &mut Wire, message: &[u8]) {
    let mut bytes = BytesMut::new();
    put_message(&mut bytes, message);
    wire.write(&bytes);
}

async fn read(wire: &mut Wire, received: &mut BytesMut, length_max: usize) -> Result<Vec<u8>, GreetError> {
    loop {
        if let Some(message) = get_message(received, length_max)? {
            return Ok(message.to_vec());
        }
        wire.step(received).await?;
    }
}
