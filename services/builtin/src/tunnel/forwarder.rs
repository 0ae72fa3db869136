//! The client side of a tunnel: a local port that forwards connections to the tunnel.

use std::{fmt, io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use qmesh::{
    Address, CallError, Node, NodeRef, Reason,
    limit::{Limit, Limiter, Slots},
};
use qmesh_ingress::{Descriptors, accept, budget::Budget};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::tunnel::{
    ConnectError, Connections, DRAIN_MAX, Origin,
    exposers::{ConnectFailure, Connected, Exposers},
    ledger::Ledger,
    postgres::Sessions,
    relay::{self, Side},
    socket::{AcceptedSocket, Listener, ReadBuffer, Socket},
    socks::{self, Read, ReplyCode},
    takeover::{self, Takeover},
};

/// The minimum time between two log lines about failed connections.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a SOCKS or PostgreSQL client to name its destination. After it, the connection is closed.
const HANDSHAKE_MAX: Duration = Duration::from_secs(60);

/// The settings of a local port that forwards to a tunnel.
#[derive(Clone, Debug)]
pub struct Forwarding {
    /// None if each client names its tunnel.
    tunnel: Option<String>,
    protocol: Protocol,
    connections_max: Option<usize>,
}

/// The protocol that a port's clients speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// Any protocol. Bytes are forwarded without being inspected.
    #[default]
    Any,
    /// PostgreSQL. A cancel request is routed to the server that runs the query. All encrypted sessions go to
    /// one server, since their cancel keys are not visible.
    Postgres,
}

/// An open port that forwards to a tunnel. Dropping it closes the port and resets its connections.
pub struct Forwarder {
    address: Address,
    port: Arc<Port>,
    /// The task that accepts and serves connections.
    listening: JoinHandle<()>,
}

/// The state that a forwarder shares with its connections.
struct Port {
    forwarding: Forwarding,
    node: NodeRef,
    exposers: Exposers,
    takeover: Option<Arc<dyn Takeover>>,
    budget: Budget,
    limiter: Limiter,
    _descriptors: Descriptors,
    /// The PostgreSQL sessions, tracked to route cancel requests.
    sessions: Arc<Sessions>,
    /// The connection statistics.
    ledger: Arc<Ledger>,
    /// Notified to stop accepting connections.
    closing: Notify,
    /// When a failed connection was last logged.
    logged_at: Mutex<Option<Instant>>,
}

/// What serves a client.
enum Route<'a> {
    Tunnel(Connected),
    Takeover(&'a dyn Takeover),
}

/// The reason why a client was not connected to a server.
#[derive(Debug)]
pub(super) enum ServeError {
    /// The client disconnected, or does not speak the protocol.
    Client,
    Tunnel(ConnectFailure),
}

impl Forwarding {
    /// Forwards to the tunnel with this name.
    pub fn to(tunnel: impl Into<String>) -> Self {
        Self { tunnel: Some(tunnel.into()), ..Self::socks() }
    }

    /// Lets each client choose its tunnel through SOCKS 5: the host `db.mesh` is the tunnel `db`, on any
    /// port.
    #[must_use]
    pub const fn socks() -> Self {
        Self { tunnel: None, protocol: Protocol::Any, connections_max: None }
    }

    /// Sets the protocol of the port's clients (default: any). Has no effect with SOCKS.
    #[must_use]
    pub const fn protocol(mut self, protocol: Protocol) -> Self {
        self.protocol = protocol;
        self
    }

    /// Sets the maximum number of open connections for a port at which further clients wait without a time limit.
    /// By default, clients beyond 4096 [wait briefly](Slots), and are then disconnected.
    #[must_use]
    pub const fn connections_max(mut self, count: usize) -> Self {
        self.connections_max = Some(count);
        self
    }

    /// Opens the port at an address such as `tcp://127.0.0.1:5432` or `unix:///run/db.sock`. Port 0 picks a
    /// free port, which [`Forwarder::address`] returns.
    ///
    /// Any client that reaches the port uses the tunnel with this node's identity. Bind it to the local host
    /// only, unless the whole network may use the server.
    ///
    /// The node lives at least as long as the port.
    ///
    /// # Errors
    /// The port cannot be opened.
    pub async fn listen(self, node: &Node, address: &Address) -> io::Result<Forwarder> {
        self.listen_with(node, address, None).await
    }

    /// Like [`listen`](Self::listen), but offers each connection to `takeover` first, unless the port has a
    /// [`protocol`](Self::protocol).
    ///
    /// # Errors
    /// The port cannot be opened.
    pub async fn listen_with(
        self,
        node: &Node,
        address: &Address,
        takeover: Option<Arc<dyn Takeover>>,
    ) -> io::Result<Forwarder> {
        self.serve(node, Listener::bind(address).await?, takeover)
    }

    /// Not part of `listen_with`, because each program that awaits an `async fn` compiles the futures that it spawns.
    fn serve(
        self,
        node: &Node,
        listener: Listener,
        takeover: Option<Arc<dyn Takeover>>,
    ) -> io::Result<Forwarder> {
        let address = listener.address()?;
        let limiter = NodeRef::from(node).limiter(Limit::TcpConnections);
        let max = self.connections_max.unwrap_or_else(|| limiter.max());
        let limiter = limiter.with_default(max);
        let port = Arc::new(Port {
            budget: Budget::of(&node.into()),
            _descriptors: Descriptors::expect(&node.into(), limiter.max()),
            limiter,
            forwarding: self,
            node: node.into(),
            takeover,
            exposers: Exposers::new(node.clone()),
            sessions: Arc::default(),
            ledger: Arc::default(),
            closing: Notify::new(),
            logged_at: Mutex::default(),
        });
        let listening = node.spawn(Arc::clone(&port).listen(format!("forward+{address}"), listener));
        Ok(Forwarder { address, port, listening })
    }
}

impl Forwarder {
    /// Returns the address to which clients connect.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the connections accepted on this port.
    #[must_use]
    pub fn connections(&self) -> Connections {
        self.port.ledger.connections()
    }

    /// Closes the port and waits for its connections to finish. After [`DRAIN_MAX`], resets the remaining
    /// connections.
    ///
    /// # Cancel safety
    /// Dropping it resets the connections.
    pub async fn close(self) {
        self.close_within(DRAIN_MAX).await;
    }

    /// Like [`close`](Self::close), with another time limit.
    pub async fn close_within(mut self, limit: Duration) {
        self.port.closing.notify_one();
        // Ignore a timeout: dropping `self` resets the remaining connections.
        let _late = timeout(limit, &mut self.listening).await;
    }
}

impl Port {
    async fn listen(self: Arc<Self>, name: String, listener: Listener) {
        let listener = Arc::new(listener);
        let attempts = accept::repeat(move || {
            let listener = Arc::clone(&listener);
            async move { Some(listener.accept().await) }
        });
        let connections = accept::with_backoff(attempts, |error| self.log_failure(&error))
            .map(|AcceptedSocket { socket, origin }| Arc::clone(&self).serve(socket, origin));
        let (connections, with_waiters) = accept::limited(connections, Slots::patient(self.limiter.clone()));
        // With a program's own limit, further clients wait in the listener's backlog.
        let accepted_max =
            if self.forwarding.connections_max.is_some() { self.limiter.max() } else { with_waiters };
        accept::supervise(&self.node, &name, connections, accepted_max, self.closing.notified()).await;
    }

    /// Serves a client. If no server can be reached, the client's connection is reset.
    async fn serve(self: Arc<Self>, socket: Socket, origin: Origin) {
        let connected = match (&self.forwarding.tunnel, self.forwarding.protocol) {
            (None, _) => return self.serve_by_name(socket, origin).await,
            (Some(tunnel), Protocol::Any) => match self.route(tunnel, origin).await {
                Ok(Route::Tunnel(connected)) => Ok(connected),
                Ok(Route::Takeover(takeover)) => {
                    return takeover.take(tunnel, socket.into_stream(), Bytes::new());
                }
                Err(why) => Err(why.into()),
            },
            (Some(tunnel), Protocol::Postgres) => {
                let connecting = self.sessions.connect(&self.exposers, tunnel, &socket, origin);
                timeout(HANDSHAKE_MAX, connecting).await.unwrap_or(Err(ServeError::Client))
            }
        };
        match connected {
            Ok(connected) => self.relay_connection(socket, connected, origin).await,
            Err(ServeError::Tunnel(why)) => {
                self.log_failure(&why);
                if let (ConnectFailure::NoExposer(name), Some(takeover)) = (&why, &self.takeover) {
                    takeover::refuse(&**takeover, name, socket).await;
                }
            }
            Err(ServeError::Client) => {}
        }
    }

    /// Serves a client that names its tunnel.
    async fn serve_by_name(&self, socket: Socket, origin: Origin) {
        let mut received = BytesMut::new();
        let handshake = timeout(HANDSHAKE_MAX, read_name(&socket, &mut received));
        let Ok(Ok(tunnel)) = handshake.await else { return socket.finish() };
        let route = match self.route(&tunnel, origin).await {
            Ok(route) => route,
            Err(why) => {
                self.log_failure(&why);
                // Ignore a failed write: the client may have disconnected.
                let _disconnected = socket.write_all(&why.socks_reply().bytes()).await;
                return socket.finish();
            }
        };
        if socket.write_all(&ReplyCode::Connected.bytes()).await.is_err() {
            return;
        }
        match route {
            Route::Takeover(takeover) => takeover.take(&tunnel, socket.into_stream(), received.freeze()),
            Route::Tunnel(connected) => {
                if received.is_empty() || connected.streams.to.send(received.freeze()).await.is_ok() {
                    self.relay_connection(socket, connected, origin).await;
                }
            }
        }
    }

    async fn route(&self, name: &str, origin: Origin) -> Result<Route<'_>, ConnectFailure> {
        tokio::select! {
            biased;
            takeover = takeover::wanted(self.takeover.as_deref(), &self.node, name) => Ok(Route::Takeover(takeover)),
            connected = self.exposers.connect(name, None, origin) => connected.map(Route::Tunnel).or_else(|why| {
                // The name may have appeared between the polls of the two branches.
                self.takeover.as_deref().filter(|it| it.wants(name)).map(Route::Takeover).ok_or(why)
            }),
        }
    }

    async fn relay_connection(&self, socket: Socket, connected: Connected, origin: Origin) {
        let Connected { exposer, streams, guard } = connected;
        let client = origin.client.map(|client| client.to_string());
        let stats = self.ledger.begin(format!("node/{}", exposer.name), client);
        let account = self.budget.account(origin.client.map(|client| client.ip()));
        relay::join(socket, streams, Side::Client, stats, account).await;
        drop(guard);
    }

    /// Logs why a connection failed, at most once per [`LOG_INTERVAL`].
    fn log_failure(&self, why: &dyn fmt::Display) {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(target: "qmesh::tunnel", "a client was not connected: {why}");
        }
    }
}

/// Reads the tunnel name that a SOCKS client requests. Any further bytes stay in `received`.
async fn read_name(socket: &Socket, received: &mut BytesMut) -> io::Result<String> {
    read(socket, received, socks::greeting).await?;
    socket.write_all(&socks::GREETING_REPLY).await?;
    read(socket, received, socks::request).await
}

async fn read<T>(socket: &Socket, received: &mut BytesMut, parse: fn(&[u8]) -> Read<T>) -> io::Result<T> {
    let mut buffer = ReadBuffer::new();
    loop {
        match parse(received) {
            Read::More => socket.read_more(&mut buffer, received).await?,
            Read::Done(read, length) => {
                drop(received.split_to(length));
                return Ok(read);
            }
            Read::Refused(reply) => {
                socket.write_all(&reply).await?;
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
    }
}

// === impl ConnectFailure, ServeError, Forwarder ===

impl ConnectFailure {
    /// The reply to a SOCKS client.
    fn socks_reply(&self) -> ReplyCode {
        match self {
            Self::Failed { why: CallError::Service(ConnectError::Unreachable(_)), .. } => {
                ReplyCode::ConnectionRefused
            }
            Self::Failed { why: CallError::Failed(why), .. } if why.reason() == Reason::Refused => {
                ReplyCode::NotAllowed
            }
            Self::NoExposer(_) | Self::TimedOut { .. } | Self::Failed { .. } => ReplyCode::HostUnreachable,
        }
    }
}

impl From<io::Error> for ServeError {
    fn from(_: io::Error) -> Self {
        Self::Client
    }
}

impl From<ConnectFailure> for ServeError {
    fn from(why: ConnectFailure) -> Self {
        Self::Tunnel(why)
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarder").field("address", &self.address).finish_non_exhaustive()
    }
}
