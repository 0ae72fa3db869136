//! Opens the connections to a receiver, with TLS if its endpoint asks for it.

use std::{io, path::Path};

use qmesh_transport::{VisitorStream, files, outside::WebConnector};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// The address of a receiver, and the means to verify it.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) tls: Option<WebConnector>,
}

/// A connection to a receiver.
pub(super) type Stream = Either<TcpStream, VisitorStream>;

impl Connector {
    /// Connects. There is no timeout.
    pub(super) async fn connect(&self) -> io::Result<Stream> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => tls.connect(&self.host, stream).await.map(Either::Right),
            None => Ok(Either::Left(stream)),
        }
    }
}

/// Creates a TLS client that requests `protocol` with ALPN. It trusts the certificates in the PEM file
/// `authorities`, or else the system's.
pub(super) fn tls_client(authorities: Option<&Path>, protocol: &str) -> io::Result<WebConnector> {
    if let Some(path) = authorities {
        let client =
            files::read_text(path, files::BYTES_MAX).and_then(|pem| WebConnector::new(Some(&pem), protocol));
        return client.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())));
    }
    let system = rustls_native_certs::load_native_certs();
    if !system.certs.is_empty() {
        return WebConnector::with_roots(&system.certs, protocol);
    }
    match system.errors.into_iter().next() {
        Some(error) => Err(io::Error::other(error)),
        // Minimal container images have no root certificates. The client then uses Mozilla's.
        None => WebConnector::new(None, protocol),
    }
}
