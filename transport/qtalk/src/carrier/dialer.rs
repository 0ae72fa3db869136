//! Opens sessions to listening peers and to child processes.

use std::{fmt, io};

use futures_util::future::BoxFuture;
use qmesh_transport::outside::WebConnector;
use tokio::{net::TcpStream, process::Command};

use super::{Address, HostPort, child, quic, stdio, tcp, websocket, with_handshake_timeout};
use crate::{Config, Session};

/// Opens outgoing sessions. It never reconnects automatically.
#[derive(Clone, Default)]
#[must_use]
pub struct Dialer {
    config: Config,
    /// The trusted CA certificates as PEM, or `None` for the public CAs.
    authorities: Option<String>,
    /// The bearer token for WebSocket upgrade requests.
    token: Option<String>,
}

impl Dialer {
    /// Creates a dialer with the default settings, which trusts the public certificate authorities.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the limits for new sessions.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Trusts these PEM certificates instead of the public CAs. If this method is not called, the certificate
    /// of a QUIC peer on loopback is not verified, since QUIC has no plaintext mode.
    pub fn authorities(mut self, pem: impl Into<String>) -> Self {
        self.authorities = Some(pem.into());
        self
    }

    /// Sends a bearer token with the WebSocket upgrade request. The other carriers cannot send a token.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Opens a session to the peer at `address`. `stdio:` means the parent of this process.
    ///
    /// # Errors
    /// The peer cannot be reached within 10 s, a handshake fails, or the address would send plaintext to another
    /// host.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn dial(&self, address: &Address) -> io::Result<Session> {
        self.dial_boxed(address).await
    }

    /// Each program that awaits an `async fn` compiles it again, here with the driver of each carrier.
    fn dial_boxed<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Session>> {
        Box::pin(with_handshake_timeout(self.dial_without_timeout(address)))
    }

    /// Spawns a child, and opens a session over its standard input and output. The child is killed when the
    /// session ends.
    ///
    /// # Errors
    /// The child cannot be started.
    pub fn spawn(&self, command: Command) -> io::Result<Session> {
        Ok(Session::new(child::spawn(command)?, self.config.clone()))
    }

    async fn dial_without_timeout(&self, address: &Address) -> io::Result<Session> {
        let (config, token, authorities) =
            (self.config.clone(), self.token.as_deref(), self.authorities.as_deref());
        match address {
            Address::Tcp(endpoint) => Ok(Session::new(connect(address, endpoint).await?, config)),
            Address::Tls(endpoint) => {
                let tls = WebConnector::new(authorities, "qtalk")?;
                Ok(Session::new(
                    tls.connect(&endpoint.host, connect(address, endpoint).await?).await?,
                    config,
                ))
            }
            Address::Ws(endpoint, _) => {
                websocket::connect(connect(address, endpoint).await?, address, endpoint, token, config).await
            }
            Address::Wss(endpoint, _) => {
                let tls = WebConnector::new(authorities, "http/1.1")?;
                let stream = tls.connect(&endpoint.host, connect(address, endpoint).await?).await?;
                websocket::connect(stream, address, endpoint, token, config).await
            }
            Address::Quic(endpoint) => {
                quic::dial(tcp::resolve(address, endpoint).await?[0], &endpoint.host, authorities, &config)
                    .await
            }
            #[cfg(unix)]
            Address::Unix(path) => Ok(Session::new(tokio::net::UnixStream::connect(path).await?, config)),
            #[cfg(not(unix))]
            Address::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
            Address::Stdio => Ok(Session::new(stdio::take()?, config)),
        }
    }
}

async fn connect(address: &Address, endpoint: &HostPort) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(&tcp::resolve(address, endpoint).await?[..]).await?;
    tcp::prepare(&stream, stream.peer_addr()?)?;
    Ok(stream)
}

// === impl Dialer ===

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("config", &self.config).finish_non_exhaustive()
    }
}
