//! TLS to a server outside of the mesh, whose certificate is checked by the rules of the web.

use std::{io, sync::Arc};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{VisitorStream, identity::pem_certificates, websocket::tls};

/// Makes the handshakes of TLS 1.3 or 1.2 with servers outside of the mesh. Cheap to clone. Needs the
/// feature `websocket`, which has the public authorities.
#[derive(Clone, Debug)]
pub struct WebConnector(Arc<ClientConfig>);

impl WebConnector {
    /// A connector that asks for `protocol` by ALPN. It trusts `authorities`, as PEM, or else the public
    /// authorities, as Mozilla lists them.
    ///
    /// # Errors
    /// The text has no certificates of authorities.
    pub fn new(authorities: Option<&str>, protocol: &str) -> io::Result<Self> {
        if authorities.is_some_and(|pem| pem_certificates(pem).is_empty()) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "there is no certificate as PEM"));
        }
        tls::client(authorities, protocol.as_bytes()).map(Self).map_err(io::Error::other)
    }

    /// Makes the handshake with a server that has to prove the name or the address `host`. There is no time
    /// limit.
    ///
    /// # Errors
    /// The handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<VisitorStream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let secured = Box::pin(TlsConnector::from(Arc::clone(&self.0)).connect(name, stream)).await?;
        Ok(VisitorStream::new(Box::new(secured)))
    }
}
