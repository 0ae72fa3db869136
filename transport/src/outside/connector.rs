//! TLS connections to external servers, verified with the Web PKI.

use std::{io, path::Path, sync::Arc};

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{
    HttpProxy, VisitorStream, identity::pem_certificates, sniff::ByteStream, tls::ServerCertificate,
    websocket::tls,
};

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

    /// Like [`new`](Self::new), but trusts these DER certificates, such as the system's. Invalid ones are
    /// skipped.
    ///
    /// # Errors
    /// No certificate is valid.
    pub fn with_roots(certificates: &[impl AsRef<[u8]>], protocol: &str) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().map(|der| CertificateDer::from(der.as_ref())));
        if roots.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "no root certificate is valid"));
        }
        tls::client_with_roots(roots, protocol.as_bytes()).map(Self).map_err(io::Error::other)
    }

    /// Presents the certificate in these PEM files to servers that ask for one. Handshakes read the files
    /// again, so a renewed certificate needs no restart.
    ///
    /// # Errors
    /// A file cannot be read, or the key does not belong to the certificate.
    pub fn with_certificate_files(self, chain: &Path, key: &Path) -> io::Result<Self> {
        let certificate =
            ServerCertificate::read(chain, key)?.reloaded_from(chain.to_owned(), key.to_owned());
        let mut config = Arc::unwrap_or_clone(self.0);
        config.client_auth_cert_resolver = Arc::new(certificate);
        Ok(Self(Arc::new(config)))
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
        self.handshake(host, stream).await
    }

    /// Like [`connect`](Self::connect), but opens the connection itself, through an HTTP proxy.
    ///
    /// # Errors
    /// The proxy is unreachable or rejects the request, or the handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn connect_through(
        &self,
        proxy: &HttpProxy,
        host: &str,
        port: u16,
    ) -> io::Result<VisitorStream> {
        let stream = TcpStream::connect(proxy.host_and_port()).await;
        let stream =
            stream.map_err(|error| io::Error::new(error.kind(), format!("the proxy {proxy}: {error}")))?;
        self.handshake(host, proxy.connect(stream, host, port).await?).await
    }

    async fn handshake(&self, host: &str, stream: impl ByteStream) -> io::Result<VisitorStream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let secured = Box::pin(TlsConnector::from(Arc::clone(&self.0)).connect(name, stream)).await?;
        // `VisitorStream` is a boxed byte stream, which also serves for outgoing connections.
        Ok(VisitorStream::new(Box::new(secured)))
    }
}
