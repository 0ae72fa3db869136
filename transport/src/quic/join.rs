//! Receives join requests over QUIC.

use quinn::{Connection, crypto::rustls::HandshakeData};

use crate::{
    Address, CloseCode, HandshakeError,
    identity::REQUEST_BYTES_MAX,
    join::Newcomer,
    tls::{Admission, ProvenKey},
};

/// Returns the key and certificates that a joining host presented, if this was a join handshake. `admission`
/// recorded them during the handshake.
pub(super) fn proven_key<'a>(admission: &'a Admission, connection: &Connection) -> Option<&'a ProvenKey> {
    let data = connection.handshake_data()?.downcast::<HandshakeData>().ok()?;
    admission.newcomer(data.protocol.as_deref())
}

/// Reads a joining host's request.
pub(super) async fn receive(
    connection: Connection,
    proven_key: &ProvenKey,
    remote: Address,
) -> Result<Newcomer, HandshakeError> {
    let failed =
        |reason: &str| HandshakeError::Transport { remote: remote.clone(), reason: reason.to_owned() };
    let (mut send, mut recv) = connection.accept_bi().await.map_err(|error| failed(&error.to_string()))?;
    let request = recv.read_to_end(REQUEST_BYTES_MAX).await.ok().and_then(|bytes| proven_key.request(&bytes));
    let Some(request) = request else {
        connection.close(CloseCode::PROTOCOL.0.into(), b"this is not a join request");
        return Err(failed("a new host did not send a valid join request"));
    };
    Ok(Newcomer::new(request, remote, move |answer| {
        Box::pin(async move {
            if send.write_all(&answer.encode()).await.is_ok() && send.finish().is_ok() {
                // The joining host closes the connection after it has read the response.
                connection.closed().await;
            }
            connection.close(CloseCode::DROPPED.0.into(), b"");
        })
    }))
}
