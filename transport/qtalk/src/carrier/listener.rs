//! Accepts incoming sessions.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

#[cfg(unix)]
use qmesh_transport::outside::UnixPort;
use qmesh_transport::outside::{
    PortTls, QuicArrival, QuicPort, SecuredStream,
    wrong_port::{Expected, Guard, expect_tls},
};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{Instant, sleep},
};

use super::{
    Address, Credentials, PeerIdentity, PortCertificate, UpgradeCheck, quic, stdio, tcp,
    websocket::{self, Upgraded},
    with_handshake_timeout,
};
use crate::{Config, Session};

/// Backoff after `accept` fails, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about failed `accept` calls.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The settings of a [`Listener`].
#[derive(Clone, Default)]
pub struct ListenOptions {
    /// The limits of each session.
    pub config: Config,
    /// The server certificate for `tls`, `wss` and `quic`. Defaults to the mesh certificate or, without a
    /// mesh, to a new self-signed certificate, which only suits clients that skip verification.
    pub certificate: Option<PortCertificate>,
    /// Filters WebSocket upgrade requests. By default, requests from web pages on other hosts are rejected.
    pub check_upgrade: Option<UpgradeCheck>,
}

/// Listens for qtalk peers. Dropping it closes the port and, with QUIC, its sessions.
pub struct Listener {
    port: Port,
    setup: Arc<Setup>,
    warned_at: Option<Instant>,
}

/// State shared by all handshakes of a listener.
struct Setup {
    address: Address,
    options: ListenOptions,
}

enum Port {
    Tcp(TcpListener),
    Quic(QuicPort),
    #[cfg(unix)]
    Unix(UnixPort),
    Stdio(Option<stdio::Streams>),
}

/// An incoming connection before its handshake. Dropping it refuses the connection.
#[doc(alias = "Incoming")]
pub struct Arrival {
    connection: Connection,
    certificate: Option<PortCertificate>,
    setup: Arc<Setup>,
}

enum Connection {
    Tcp(TcpStream, SocketAddr),
    Quic(Box<QuicArrival>),
    #[cfg(unix)]
    Unix(tokio::net::UnixStream),
    Stdio(stdio::Streams),
}

/// An accepted connection: the peer's session and the credentials it presented.
#[non_exhaustive]
#[doc(alias = "Accepted")]
pub struct Visitor {
    /// The session.
    pub session: Session,
    /// The peer's identity, if it presented a mesh certificate.
    pub certificate: Option<PeerIdentity>,
    /// The bearer token from the WebSocket upgrade request. It has not been verified.
    pub token: Option<String>,
    /// The peer's address. `None` for a Unix socket and for standard input.
    pub address: Option<SocketAddr>,
}

impl Listener {
    /// Binds to `address`. A Unix socket admits only processes of the same user. `stdio:` takes over standard
    /// input and output immediately, and redirects later output of the process to standard error.
    ///
    /// # Errors
    /// Binding fails, or the address would accept plaintext from other hosts.
    pub async fn bind(address: &Address, options: ListenOptions) -> io::Result<Self> {
        let (port, socket) = match address {
            Address::Tcp(endpoint)
            | Address::Tls(endpoint)
            | Address::Ws(endpoint, _)
            | Address::Wss(endpoint, _) => {
                let listener = TcpListener::bind(tcp::resolve(address, endpoint).await?[0]).await?;
                let socket = listener.local_addr()?;
                (Port::Tcp(listener), Some(socket))
            }
            Address::Quic(endpoint) => {
                let port = quic::bind(tcp::resolve(address, endpoint).await?[0], &options.config)?;
                let socket = port.address()?;
                (Port::Quic(port), Some(socket))
            }
            #[cfg(unix)]
            Address::Unix(path) => (Port::Unix(UnixPort::bind(path)?), None),
            #[cfg(not(unix))]
            Address::Unix(_) => return Err(io::ErrorKind::Unsupported.into()),
            Address::Stdio => (Port::Stdio(Some(stdio::take()?)), None),
        };
        let address = socket.map_or_else(|| address.clone(), |socket| address.clone().with_socket(socket));
        Ok(Self { port, setup: Arc::new(Setup { address, options }), warned_at: None })
    }

    /// Returns the bound address, including the port that the OS assigned.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.setup.address
    }

    /// Waits for the next connection. `stdio:` yields one connection, and then `None`. The listener does not
    /// limit the number of sessions, so the caller should drop excess connections.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&mut self) -> Option<Arrival> {
        loop {
            let accepted = match &mut self.port {
                Port::Tcp(listener) => {
                    listener.accept().await.map(|(stream, remote)| Connection::Tcp(stream, remote))
                }
                Port::Quic(port) => Ok(Connection::Quic(Box::new(port.accept().await?))),
                #[cfg(unix)]
                Port::Unix(port) => port.accept().await.map(Connection::Unix),
                Port::Stdio(streams) => Ok(Connection::Stdio(streams.take()?)),
            };
            match accepted {
                Ok(connection) => {
                    let certificate = self.setup.options.certificate.clone();
                    return Some(Arrival { connection, certificate, setup: Arc::clone(&self.setup) });
                }
                Err(error) => {
                    if self.warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                        self.warned_at = Some(Instant::now());
                        let address = &self.setup.address;
                        tracing::warn!(target: "qmesh::qtalk", %address, %error, "cannot accept a connection");
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

impl Arrival {
    /// Returns the peer's address. `None` for a Unix socket and for standard input.
    #[must_use]
    pub fn remote_address(&self) -> Option<SocketAddr> {
        match &self.connection {
            Connection::Tcp(_, remote) => Some(*remote),
            Connection::Quic(arrival) => Some(arrival.remote_address()),
            _ => None,
        }
    }

    /// Presents this certificate in place of [`ListenOptions::certificate`], for example a renewed one.
    #[must_use]
    pub fn present(mut self, certificate: Option<PortCertificate>) -> Self {
        self.certificate = certificate;
        self
    }

    /// Performs the TLS, WebSocket or QUIC handshakes, with a timeout of 10 s. A peer can stall them, so
    /// handle each connection in its own task. If the peer presents a certificate, it is verified against
    /// `mesh`.
    ///
    /// # Errors
    /// A handshake failed or was rejected.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn handshake(self, mesh: Option<Credentials>) -> io::Result<Visitor> {
        with_handshake_timeout(self.handshake_without_timeout(mesh)).await
    }

    async fn handshake_without_timeout(self, mesh: Option<Credentials>) -> io::Result<Visitor> {
        let address = self.remote_address();
        let Self { connection, certificate: server_certificate, setup } = self;
        let (config, check) = (setup.options.config.clone(), setup.options.check_upgrade.as_ref());
        let (mut certificate, mut token) = (None, None);
        let mut upgraded = |upgraded: Upgraded| {
            token = upgraded.token;
            upgraded.session
        };
        let session = match connection {
            Connection::Tcp(stream, remote) => {
                tcp::prepare(&stream, remote)?;
                match &setup.address {
                    Address::Tcp(_) => {
                        Session::new(Guard::new(stream, Expected::Qtalk, "qtalk at tcp://"), config)
                    }
                    Address::Ws(..) => {
                        let stream =
                            Guard::new(stream, Expected::WebSocket, "qtalk over WebSocket, at ws://");
                        upgraded(websocket::accept(stream, check, true, config).await?)
                    }
                    secure => {
                        let (expected, serves) = match secure {
                            Address::Wss(..) => {
                                (Expected::WebSocket, "qtalk over WebSocket and TLS, at wss://")
                            }
                            _ => (Expected::Qtalk, "qtalk over TLS, at tls://"),
                        };
                        let stream = expect_tls(stream, serves).await?;
                        let SecuredStream { stream, peer, .. } =
                            port_tls(server_certificate, mesh)?.accept(stream).await?;
                        certificate = peer;
                        let stream = Guard::new(stream, expected, serves);
                        if expected == Expected::WebSocket {
                            upgraded(websocket::accept(stream, check, false, config).await?)
                        } else {
                            Session::new(stream, config)
                        }
                    }
                }
            }
            Connection::Quic(arrival) => {
                let visitor = arrival.connect(port_tls(server_certificate, mesh)?).await?;
                certificate = visitor.peer().cloned();
                quic::session(visitor.into_connection(), &config)
            }
            #[cfg(unix)]
            Connection::Unix(stream) => Session::new(stream, config),
            Connection::Stdio(streams) => Session::new(streams, config),
        };
        Ok(Visitor { session, certificate, token, address })
    }
}

/// Selects the TLS setup. `Own` presents the given certificate and verifies mesh certificates, `Mesh`
/// presents the mesh certificate, and `Alone` works without a mesh.
fn port_tls(certificate: Option<PortCertificate>, mesh: Option<Credentials>) -> io::Result<PortTls> {
    Ok(match (certificate, mesh) {
        (Some(certificate), Some(mesh)) => PortTls::Own(certificate, mesh),
        (None, Some(mesh)) => PortTls::Mesh(mesh),
        (Some(certificate), None) => PortTls::Alone(certificate),
        (None, None) => PortTls::Alone(PortCertificate::throwaway()?),
    })
}

// === impl ListenOptions, Listener, Arrival, Visitor ===

impl fmt::Debug for ListenOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListenOptions").field("config", &self.config).finish_non_exhaustive()
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("address", self.address()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Arrival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Arrival").field("remote_address", &self.remote_address()).finish_non_exhaustive()
    }
}

/// Omits the token.
impl fmt::Debug for Visitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { certificate, address, .. } = self;
        f.debug_struct("Visitor")
            .field("certificate", certificate)
            .field("address", address)
            .finish_non_exhaustive()
    }
}
