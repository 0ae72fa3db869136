//! Accepting sessions over byte streams.

use std::{future::ready, io, net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
#[cfg(unix)]
use tokio::net::UnixListener;
use tokio::{
    net::TcpListener,
    sync::{Mutex as AsyncMutex, Notify},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

#[cfg(unix)]
use super::unix::{self, SocketFile};
#[cfg(unix)]
use super::unix_stream::QuietStream;
use super::{connect::Connected, sessions::Sessions, tcp, tcp_stream::MovingStream};
use crate::{
    Address, BindError, HandshakeError, Incoming, Listener,
    sniff::{Acceptor, Dispatcher, SessionRequest},
};

/// Backoff after `accept` fails, usually because this process has too many open files. Peers wait in the OS
/// backlog.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between warnings while `accept` keeps failing.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The socket on which an endpoint listens.
#[derive(Debug)]
pub(super) struct Listening {
    /// `None` after closing, and for a dial-only endpoint.
    socket: Mutex<Option<Arc<Socket>>>,
    /// The connections whose protocol has not been detected yet.
    acceptor: AsyncMutex<Acceptor>,
    local: Mutex<Address>,
    /// Notified when `socket` is replaced.
    rebound: Notify,
    closed: CancellationToken,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    #[cfg(unix)]
    Unix {
        listener: UnixListener,
        /// Removes the socket file when the listener is dropped.
        _file: SocketFile,
    },
}

#[derive(Debug)]
pub(super) struct StreamListener {
    pub(super) sessions: Arc<Sessions>,
    pub(super) listening: Arc<Listening>,
}

/// An incoming peer that has connected, or was rejected immediately.
struct Accepted {
    remote: Address,
    connected: Result<Connected, HandshakeError>,
}

// === impl Listening ===

impl Listening {
    pub(super) fn bind(
        address: &Address,
        backlog: usize,
        dispatcher: Arc<Dispatcher>,
    ) -> Result<Self, BindError> {
        let failed = |source: io::Error| BindError::Socket { address: address.clone(), source };
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(failed(io::Error::other("bind needs a running tokio runtime")));
        }
        match address {
            Address::Tcp { .. } | Address::Ws { .. } | Address::Wss { .. } => {
                let listen_address =
                    address.listening_socket().ok_or_else(|| BindError::HostName(address.clone()))?;
                let listener = tcp::listen(listen_address, backlog).map_err(failed)?;
                let bound = tcp::address(listener.local_addr().map_err(failed)?);
                let local = dispatcher.local_address(address, &bound)?;
                Ok(Self::new(Some(Socket::Tcp(listener)), local, dispatcher))
            }
            #[cfg(unix)]
            Address::Unix(path) => match unix::listen(path.as_ref(), backlog) {
                Ok(unix::ListeningSocket { listener, file }) => {
                    Ok(Self::new(Some(Socket::Unix { listener, _file: file }), address.clone(), dispatcher))
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    Err(BindError::Taken(address.clone()))
                }
                Err(error) => Err(failed(error)),
            },
            _ => Err(BindError::Scheme(address.clone())),
        }
    }

    /// Creates a listener without a socket, which never accepts a peer.
    pub(super) fn without_socket(dispatcher: Arc<Dispatcher>) -> Self {
        Self::new(None, Address::tcp(([0; 8], 0).into()), dispatcher)
    }

    fn new(socket: Option<Socket>, local: Address, dispatcher: Arc<Dispatcher>) -> Self {
        Self {
            socket: Mutex::new(socket.map(Arc::new)),
            acceptor: AsyncMutex::new(Acceptor::new(dispatcher)),
            local: Mutex::new(local),
            rebound: Notify::new(),
            closed: CancellationToken::new(),
        }
    }

    pub(super) fn local_address(&self) -> Address {
        self.local.lock().clone()
    }

    pub(super) fn rebind(&self, to: SocketAddr, backlog: usize) -> io::Result<()> {
        tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        let mut socket = self.socket.lock();
        if socket.is_none() || !matches!(self.local_address(), Address::Tcp { .. }) {
            return Err(io::Error::other("the endpoint does not listen on a tcp address"));
        }
        let listener = tcp::listen(to, backlog)?;
        *self.local.lock() = tcp::address(listener.local_addr()?);
        *socket = Some(Arc::new(Socket::Tcp(listener)));
        self.rebound.notify_one();
        Ok(())
    }

    pub(super) fn close(&self) {
        self.closed.cancel();
        // Release the socket. If a task is waiting in `accept`, that task holds the acceptor's lock, so
        // `try_lock` fails. That task then closes the connections that are still in protocol detection.
        *self.socket.lock() = None;
        if let Ok(mut acceptor) = self.acceptor.try_lock() {
            acceptor.close();
        }
    }

    /// Waits for the next peer. `None` after the socket was closed.
    async fn accept(&self) -> Option<Accepted> {
        let mut acceptor = self.acceptor.lock().await;
        let mut warned_at: Option<Instant> = None;
        loop {
            let socket = self.socket.lock().clone();
            let Some(socket) = socket else {
                self.closed.cancelled().await;
                acceptor.close();
                return None;
            };
            let local = self.local_address();
            let accepted = tokio::select! {
                biased;
                () = self.closed.cancelled() => {
                    acceptor.close();
                    return None;
                }
                () = self.rebound.notified() => continue,
                SessionRequest { stream, ends } = acceptor.next() => {
                    return Some(Accepted { remote: ends.remote.clone(), connected: Ok(Connected { stream, ends }) });
                }
                accepted = socket.accept(&local) => accepted,
            };
            match accepted {
                Ok(Accepted { connected: Ok(Connected { stream, ends }), .. }) => {
                    acceptor.add_connection(stream, ends)
                }
                Ok(refused) => return Some(refused),
                Err(error) if affects_one_peer(&error) => {}
                Err(error) => {
                    if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                        warned_at = Some(Instant::now());
                        warn!(target: "qmesh::transport", address = %local, %error, "cannot accept a connection");
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

/// Whether an error affects only one peer that has already disconnected, rather than the socket.
fn affects_one_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, NotConnected};
    [ConnectionAborted, ConnectionReset, NotConnected].contains(&error.kind())
}

// === impl Socket ===

impl Socket {
    #[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix sockets need the local address"))]
    async fn accept(&self, local: &Address) -> io::Result<Accepted> {
        match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                let ends = tcp::ends(&stream)?;
                let remote = ends.remote.clone();
                let stream = Box::new(MovingStream::new(stream));
                Ok(Accepted { remote, connected: Ok(Connected { stream, ends }) })
            }
            #[cfg(unix)]
            Self::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                let connected = match unix::ends(&stream, local, crate::mux::SideRole::Acceptor)? {
                    // `QuietStream` wraps the socket to avoid spurious wake-ups.
                    Ok(ends) => Ok(Connected { stream: Box::new(QuietStream::new(stream)?), ends }),
                    Err(reason) => Err(HandshakeError::Refused { remote: local.clone(), reason }),
                };
                Ok(Accepted { remote: local.clone(), connected })
            }
        }
    }
}

// === impl StreamListener ===

#[async_trait]
impl Listener for StreamListener {
    async fn accept(&self) -> Option<Incoming> {
        let Accepted { remote, connected } = self.listening.accept().await?;
        let sessions = Arc::clone(&self.sessions);
        Some(Incoming {
            remote_address: remote,
            handshake: match connected {
                Ok(Connected { stream, ends }) => {
                    Box::pin(async move { sessions.accept_over(stream, ends).await })
                }
                Err(refused) => Box::pin(ready(Err(refused))),
            },
        })
    }

    fn local_address(&self) -> Address {
        self.listening.local_address()
    }

    fn close(&self) {
        self.listening.close();
    }
}
