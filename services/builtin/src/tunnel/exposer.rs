//! The server side of a tunnel. It connects callers to the server, and withdraws the tunnel from the
//! directory while the server is not accepting connections.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use qmesh::{
    Address, Caller, Context, NodeRef, Receiver, Server,
    limit::{Limit, Limiter, Slots},
    stream,
};
use qmesh_ingress::{Descriptors, budget::Budget};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::tunnel::{
    ConnectError, Connections, Origin, Tunnel, TunnelContract, TunnelServer,
    ledger::Ledger,
    proxy_header,
    relay::{self, CHUNKS, Side, Streams},
    socket::{self, Socket},
};

/// Timeout for connecting to the server. After it, the next exposer is tried.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How often to check whether a server has recovered.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// A TCP or Unix socket server to publish under a name in the mesh.
#[derive(Clone, Debug)]
pub struct Exposure {
    address: Address,
    sends_proxy_header: bool,
    check_every: Duration,
    connections_max: usize,
}

/// The service behind a tunnel.
struct Exposer(Arc<Backend>);

/// The server state shared by connections and health checks.
struct Backend {
    tunnel: String,
    exposure: Exposure,
    /// One slot per connection.
    slots: OnceLock<Slots>,
    /// The connection statistics.
    ledger: Arc<Ledger>,
    /// Notified when the server has not accepted a connection.
    connect_failed: Notify,
    /// Whether the server has accepted a connection since the last check.
    has_accepted: AtomicBool,
}

impl Exposure {
    /// Exposes the server at this address: `tcp://127.0.0.1:5432`, or `unix:///run/app.sock`.
    #[must_use]
    pub const fn of(address: Address) -> Self {
        let check_every = Duration::from_secs(10);
        Self {
            address,
            sends_proxy_header: false,
            check_every,
            connections_max: Limit::TcpConnections.default_max(),
        }
    }

    /// Sets whether each connection starts with a PROXY protocol version 2 header (default: no). The header
    /// contains the client's address, and the caller's identity in the field `0xD0`:
    /// `spiffe://MESH/node/NAME`.
    ///
    /// The server must expect the header. Any client that reaches the server directly can forge it, so bind
    /// the server to the local host only.
    #[must_use]
    pub const fn proxy_header(mut self, is_sent: bool) -> Self {
        self.sends_proxy_header = is_sent;
        self
    }

    /// Sets the health check interval (default 10 s). A check opens a connection and closes it, and is
    /// skipped if a client has connected since the last check.
    #[must_use]
    pub const fn check_every(mut self, period: Duration) -> Self {
        self.check_every = period;
        self
    }

    /// Sets the maximum number of open connections (default 4096). Further connections go to other exposers.
    #[must_use]
    pub const fn connections_max(mut self, count: usize) -> Self {
        self.connections_max = count;
        self
    }

    /// Returns the tunnel with this name, for a node to [serve](qmesh::NodeBuilder::serve). Several nodes may
    /// serve the same name: new connections go to the node with the fewest connections.
    ///
    /// The tunnel is in the directory while the server accepts connections. When the node drains, open
    /// connections have its [`drain_timeout`](qmesh::Config::drain_timeout) to finish. The node does not
    /// start if the address is neither TCP nor Unix.
    pub fn server(self, name: impl Into<String>) -> Server<TunnelContract, impl Tunnel> {
        self.server_named(name.into())
    }

    /// Has no type parameters, so that the handlers are compiled in this crate.
    fn server_named(self, name: String) -> Server<TunnelContract, Exposer> {
        let backend = Arc::new(Backend {
            tunnel: name.clone(),
            slots: OnceLock::new(),
            exposure: self,
            ledger: Arc::default(),
            connect_failed: Notify::new(),
            has_accepted: AtomicBool::new(false),
        });
        let for_readiness = Arc::clone(&backend);
        let new_handler =
            move || socket::check(&backend.exposure.address).map(|()| Exposer(Arc::clone(&backend)));
        TunnelServer::try_new(new_handler)
            .named(name)
            .version(qmesh_ingress::BUILT_IN_VERSION)
            .ready_when(move |_node| {
                let backend = Arc::clone(&for_readiness);
                async move {
                    backend.wait_for_server().await;
                    Ok::<_, Infallible>(())
                }
            })
            .started(Exposer::watch)
    }
}

impl Exposer {
    /// Starts the server's health checks.
    fn watch(&mut self, cx: &Context) -> Ready<()> {
        let (backend, readiness) = (Arc::clone(&self.0), cx.readiness());
        let node = cx.node_ref();
        let is_withdrawn = Arc::new(AtomicBool::new(false));
        cx.supervise("health", move || {
            let descriptors = Descriptors::expect(&node, backend.limiter(&node).max());
            let backend = Arc::clone(&backend);
            let readiness = readiness.clone();
            let is_withdrawn = Arc::clone(&is_withdrawn);
            async move {
                let _descriptors = descriptors;
                loop {
                    let was_withdrawn = is_withdrawn.load(Relaxed);
                    if was_withdrawn {
                        backend.wait_for_server().await;
                    } else {
                        backend.wait_for_failure().await;
                    }
                    readiness.set(was_withdrawn);
                    is_withdrawn.store(!was_withdrawn, Relaxed);
                }
            }
        });
        ready(())
    }
}

impl Tunnel for Exposer {
    async fn connect(
        &self,
        cx: &Context,
        origin: Origin,
        sent: Receiver<Bytes>,
    ) -> Result<Receiver<Bytes>, ConnectError> {
        let backend = Arc::clone(&self.0);
        let limiter = backend.limiter(&cx.node_ref());
        let Some(slot) = backend.slots.get_or_init(|| Slots::new(limiter.clone())).try_take() else {
            limiter.report();
            return Err(ConnectError::Full(limiter.max()));
        };
        let socket = backend.connect(|| proxy_header::for_client(origin, &identity(cx.caller()))).await;
        let socket = socket.map_err(|error| {
            backend.connect_failed.notify_one();
            ConnectError::Unreachable(error.to_string())
        })?;
        backend.has_accepted.store(true, Relaxed);
        let client = origin.client.map(|client| client.to_string());
        let stats = backend.ledger.begin(cx.caller().to_string(), client);
        let ((to, received), account) = (stream(CHUNKS), Budget::of(&cx.node_ref()).caller(cx.caller()));
        cx.spawn_named("connections", async move {
            relay::join(socket, Streams { to, from: sent }, Side::Server, stats, account).await;
            drop(slot);
        });
        Ok(received)
    }

    async fn connections(&self) -> Connections {
        self.0.ledger.connections()
    }
}

/// Returns the caller's SPIFFE id, or its plain name if it has no certificate.
fn identity(caller: &Caller) -> String {
    let proven = caller.identity().map(|proven| format!("spiffe://{}/{caller}", proven.mesh()));
    proven.unwrap_or_else(|| caller.to_string())
}

impl Backend {
    fn limiter(&self, node: &NodeRef) -> Limiter {
        node.limiter(Limit::TcpConnections).with_default(self.exposure.connections_max)
    }

    /// Connects to the server, and sends the PROXY header if it is enabled.
    async fn connect(&self, header: impl FnOnce() -> Vec<u8>) -> io::Result<Socket> {
        let connected = timeout(CONNECT_MAX, async {
            let socket = Socket::connect(&self.exposure.address).await?;
            if self.exposure.sends_proxy_header {
                socket.write_all(&header()).await?;
            }
            Ok(socket)
        });
        connected.await.unwrap_or_else(|_late| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn check(&self) -> io::Result<()> {
        self.connect(proxy_header::for_health_check).await.map(Socket::finish)
    }

    /// Waits until the server stops accepting connections.
    async fn wait_for_failure(&self) {
        loop {
            tokio::select! {
                () = self.connect_failed.notified() => {}
                () = sleep(self.exposure.check_every) => if self.has_accepted.swap(false, Relaxed) {
                    continue;
                },
            }
            if self.check().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the server accepts connections.
    async fn wait_for_server(&self) {
        let Err(error) = self.check().await else { return };
        let (tunnel, address) = (&self.tunnel, &self.exposure.address);
        tracing::warn!(
            target: "qmesh::tunnel", tunnel, %address, %error,
            "the server accepts no connections; the tunnel will be listed in the directory once it does"
        );
        while self.check().await.is_err() {
            sleep(RETRY_EVERY).await;
        }
        tracing::info!(target: "qmesh::tunnel", tunnel, %address, "the server accepts connections");
    }
}
