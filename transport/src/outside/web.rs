//! TLS for a port that serves HTTP/2 and HTTP/1.1 to external clients.

use std::{io, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::certificate::{PortCertificate, SecuredStream, authenticated_peer, invalid};
use crate::{
    Credentials, VisitorStream,
    tls::{HandshakeSetup, Tls},
};

/// Performs a TLS 1.3 or 1.2 server handshake that offers `h2` and `http/1.1` with ALPN. `mesh` verifies the
/// client's certificate, if it presents one. There is no timeout.
///
/// Without a `certificate`, the port presents the certificate in `mesh`. That certificate has an Ed25519 key,
/// which browsers do not accept, and identifies the node by common name and SPIFFE id rather than by host
/// name.
///
/// # Errors
/// The handshake failed.
///
/// # Cancel safety
/// Cancelling closes the connection.
pub async fn accept_https(
    stream: TcpStream,
    certificate: Option<&PortCertificate>,
    mesh: Credentials,
) -> io::Result<SecuredStream> {
    let setup = Tls::new(mesh).web_acceptor(certificate.map(PortCertificate::presented));
    // The handshake stores the result of checking the client's certificate in `verdict`.
    let HandshakeSetup { config, verdict } = setup.map_err(invalid)?;
    let stream = Box::pin(TlsAcceptor::from(Arc::new(config)).accept(stream)).await?;
    Ok(SecuredStream { stream: VisitorStream::new(Box::new(stream)), peer: authenticated_peer(&verdict) })
}
