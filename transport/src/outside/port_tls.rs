//! The TLS configuration of a port: its certificate, and the client certificates that it accepts.

use std::{io, sync::Arc};

use rustls::{ServerConfig, server::NoServerSessionStorage, version::TLS13};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::certificate::{PortCertificate, SecuredStream, authenticated_peer, invalid};
use crate::{
    Credentials, VisitorStream,
    crypto::default_provider,
    tls::{HandshakeSetup, Tls, Verdict},
};

/// The TLS configuration of a port for external clients. It uses TLS 1.3, and a TCP port of a mesh also
/// accepts TLS 1.2.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum PortTls {
    /// The port presents the node's certificate. A client may present a mesh certificate.
    Mesh(Credentials),
    /// The port presents its own certificate. A client may present a mesh certificate.
    Own(PortCertificate, Credentials),
    /// The port belongs to no mesh, and does not request a client certificate.
    Alone(PortCertificate),
}

impl PortTls {
    /// Performs the server handshake. There is no timeout.
    ///
    /// # Errors
    /// The handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn accept(self, stream: TcpStream) -> io::Result<SecuredStream> {
        // The handshake stores the result of checking the client's certificate in `verdict`.
        let HandshakeSetup { config, verdict } = self.setup(None)?;
        let stream = Box::pin(TlsAcceptor::from(Arc::new(config)).accept(stream)).await?;
        Ok(SecuredStream { stream: VisitorStream::new(Box::new(stream)), peer: authenticated_peer(&verdict) })
    }

    /// The configuration for one handshake.
    pub(crate) fn setup(self, protocol: Option<&[u8]>) -> io::Result<HandshakeSetup<ServerConfig>> {
        let setup = match self {
            Self::Mesh(mesh) => {
                let presented = Arc::new(Arc::clone(mesh.certified()).into());
                Tls::new(mesh).acceptor_with(presented, protocol)
            }
            Self::Own(certificate, mesh) => Tls::new(mesh).acceptor_with(certificate.presented(), protocol),
            Self::Alone(certificate) => standalone_setup(&certificate, protocol),
        };
        setup.map_err(invalid)
    }
}

fn standalone_setup(
    certificate: &PortCertificate,
    protocol: Option<&[u8]>,
) -> Result<HandshakeSetup<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(certificate.presented());
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = protocol.map(<[u8]>::to_vec).into_iter().collect();
    Ok(HandshakeSetup { config, verdict: Verdict::default() })
}
