//! TLS connections to external servers, verified with the Web PKI.

use std::{io, sync::Arc};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{VisitorStream, identity::pem_certificates, websocket::tls};

/// A TLS 1.3 and 1.2 client for external servers. Cheap to clone. Requires the `websocket` feature, which
/// provides the public root certificates.
#[derive(Clone, Debug)]
pub struct WebConnector(Arc<ClientConfig>);

impl WebConnector {
    /// Creates a connector that requests `protocol` with ALPN. It trusts the PEM certificates in
    /// `authorities` if given, and Mozilla's public root certificates otherwise.
    ///
    /// # Errors
    /// `authorities` contains no CA certificates.
    pub fn new(authorities: Option<&str>, protocol: &str) -> io::Result<Self> {
        if authorities.is_some_and(|pem| pem_certificates(pem).is_empty()) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the PEM has no certificate"));
        }
        tls::client(authorities, protocol.as_bytes()).map(Self).map_err(io::Error::other)
    }

    /// Performs the handshake, verifying that the server's certificate is valid for the name or IP address
    /// `host`. There is no timeout.
    ///
    /// # Errors
    /// The handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<VisitorStream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let secured = Box::pin(TlsConnector::from(Arc::clone(&self.0)).connect(name, stream)).await?;
        // `VisitorStream` is a boxed byte stream, which also serves for outgoing connections.
        Ok(VisitorStream::new(Box::new(secured)))
    }
}
