//! TLS for a port that speaks HTTP/2 and HTTP/1.1 to programs outside of the mesh.

use std::{io, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::certificate::{PortCertificate, SecuredStream, invalid, proven};
use crate::{
    Credentials, VisitorStream,
    tls::{HandshakeSetup, Tls},
};

/// Makes the handshake of TLS 1.3 as a web server that offers `h2` and `http/1.1` (ALPN). `mesh` verifies the
/// client's certificate, if the client has one. There is no time limit.
///
/// Without a `certificate`, the port presents that of `mesh`. Its key is Ed25519, which browsers do not take,
/// and it names the node by its common name and its SPIFFE id, not by a host name.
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
    let HandshakeSetup { config, verdict } = setup.map_err(invalid)?;
    let stream = Box::pin(TlsAcceptor::from(Arc::new(config)).accept(stream)).await?;
    Ok(SecuredStream { stream: VisitorStream::new(Box::new(stream)), peer: proven(&verdict) })
}
