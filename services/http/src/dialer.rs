//! Opens connections to one server: over TCP, TLS or a Unix socket.

use std::{io, time::Duration};

use qmesh::outside::WebConnector;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};

use crate::url::{ServerUrl, Transport};

/// Timeout for connecting to the server. After it, the request is *not executed*.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The same for a server with TLS, and for other hosts behind `http_proxy`.
const DISTANT_CONNECT_MAX: Duration = Duration::from_secs(10);

/// Any stream. One type keeps the code of hyper from being compiled for each.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) url: ServerUrl,
    /// With the name that the server's certificate must have.
    tls: Option<(WebConnector, String)>,
    timeout: Duration,
}

impl Dialer {
    /// With TLS, trusts the PEM certificates in `authorities`, or else the system's.
    pub(crate) fn new(url: ServerUrl, authorities: Option<&str>, name: Option<&str>) -> io::Result<Self> {
        if url.transport != Transport::Tls {
            return Ok(Self { url, tls: None, timeout: CONNECT_MAX });
        }
        let connector =
            qmesh_ingress::web_connector(authorities, if url.is_http2 { "h2" } else { "http/1.1" })?;
        let tls = Some((connector, name.unwrap_or_else(|| url.host()).to_owned()));
        Ok(Self { url, tls, timeout: DISTANT_CONNECT_MAX })
    }

    /// For a host outside the mesh, without TLS.
    pub(crate) const fn distant(url: ServerUrl) -> Self {
        Self { url, tls: None, timeout: DISTANT_CONNECT_MAX }
    }

    pub(crate) async fn connect(&self) -> io::Result<Box<dyn Duplex>> {
        timeout(self.timeout, self.open()).await?
    }

    async fn open(&self) -> io::Result<Box<dyn Duplex>> {
        match self.url.unix_path() {
            #[cfg(unix)]
            Some(path) => return Ok(Box::new(tokio::net::UnixStream::connect(path).await?)),
            #[cfg(not(unix))]
            Some(_) => return Err(io::Error::other("this system has no Unix sockets")),
            None => {}
        }
        let stream = TcpStream::connect((self.url.host(), self.url.port())).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            Some((connector, name)) => Box::new(Box::pin(connector.connect(name, stream)).await?),
            None => Box::new(stream),
        })
    }
}

// === impl Duplex ===

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for S {}
