//! The open ports: they accept connections, and let them finish when the node drains.

mod address;

use std::{future::pending, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
};
use qmesh::{
    limit::{Limiter, Slots},
    outside::DrainHold,
};
use qmesh_ingress::{Descriptors, accept};
use qmesh_qtalk::Address;
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

pub use self::address::PortAddress;
use crate::{
    dispatch::{
        limits::{CONNECTIONS_MIN, Limits},
        shared::Shared,
    },
    http::{
        certificate::Certificate, connection, files::Files, origins::Origins, publications::Publications,
        router::Router, trusted_proxies::TrustedProxies,
    },
    protocols::{
        IncomingConnections, gopherpipe,
        qtalk::{self, publish::Publisher},
    },
};

/// Interval at which a draining port checks whether its WebSockets have closed.
const DRAIN_CHECK_EVERY: Duration = Duration::from_millis(10);

/// A gateway's open port. Dropping it immediately closes the port and all its connections. Keep it until
/// [`Node::shutdown`](qmesh::Node::shutdown) returns, so that requests in flight can finish.
#[derive(Debug)]
#[must_use = "the port is closed when this is dropped"]
pub struct Port {
    address: SocketAddr,
    _ports: Ports,
}

/// The ports opened by [`Gateway::open`](crate::Gateway::open). Behaves like [`Port`].
#[derive(Debug)]
#[must_use = "the ports are closed when this is dropped"]
pub struct Ports {
    addresses: Vec<PortAddress>,
    input_ended: CancellationToken,
    _serving: AbortOnDropHandle<()>,
    _descriptors: Descriptors,
}

/// The resources that all ports of a gateway share, apart from the state in `dispatch`.
pub(crate) struct Frontend {
    pub(crate) certificate: Arc<Certificate>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) files: Files,
    pub(crate) publications: Publications,
    pub(crate) trusted_proxies: TrustedProxies,
    /// Publishes the services of qtalk peers in the mesh.
    pub(crate) publisher: Publisher,
}

/// A bound port.
struct Listener {
    connections: IncomingConnections,
    /// The limit of its accept loop.
    accepted_max: usize,
}

impl Listener {
    /// For a protocol that can refuse a connection only by closing it.
    fn limited(connections: IncomingConnections, limiter: Limiter) -> Self {
        let (connections, accepted_max) = accept::limited(connections, Slots::patient(limiter));
        Self { connections: connections.boxed(), accepted_max }
    }
}

impl Port {
    pub(crate) fn new(ports: Ports) -> Self {
        let [PortAddress::Http(address)] = ports.addresses[..] else {
            unreachable!("`listen` opens one port")
        };
        Self { address, _ports: ports }
    }

    /// Returns the bound address, including an OS-assigned port.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Ports {
    /// Not an `async fn`, because each program that awaits one would compile all protocols again.
    pub(crate) fn open(
        addresses: Vec<PortAddress>,
        shared: &Arc<Shared>,
        frontend: Frontend,
    ) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(Self::bind_and_serve(addresses, shared, frontend))
    }

    async fn bind_and_serve(
        mut addresses: Vec<PortAddress>,
        shared: &Arc<Shared>,
        frontend: Frontend,
    ) -> io::Result<Self> {
        let mut ports = Vec::new();
        for address in &mut addresses {
            let bound = bind(address, Arc::clone(shared), &frontend).await;
            let incoming = bound.map_err(|why| io::Error::new(why.kind(), format!("{address}: {why}")))?;
            ports.push((row_name(address), incoming));
        }
        let node = shared.node.clone();
        let closed = shared.closed.clone();
        shared.node.supervise("gateway/replicas", move || {
            let fronts = qmesh_replicas::front::serve_when_needed(node.clone());
            closed.clone().run_until_cancelled_owned(Box::pin(fronts)).map(drop)
        });
        let serving = serve(ports, Arc::clone(shared), shared.node.hold_drain());
        Ok(Self {
            _descriptors: Descriptors::expect(&shared.node, sockets_max(&addresses, &shared.limits)),
            addresses,
            input_ended: shared.input_ended.clone(),
            _serving: AbortOnDropHandle::new(shared.node.spawn(serving)),
        })
    }

    /// Returns the bound addresses in the order given, including OS-assigned ports.
    #[must_use]
    pub fn addresses(&self) -> &[PortAddress] {
        &self.addresses
    }

    /// Resolves when the session at `stdio:` has ended. Without such a listener, it never resolves.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn input_ended(&self) {
        self.input_ended.cancelled().await;
    }
}

/// The number of sockets that the clients of these ports may open.
fn sockets_max(addresses: &[PortAddress], limits: &Limits) -> usize {
    let has_socket_per_client = |address: &&PortAddress| match address {
        PortAddress::Qtalk(settings) => !matches!(settings.address, Address::Quic(_) | Address::Stdio),
        PortAddress::Http(_) | PortAddress::GopherPipe { .. } => true,
    };
    // The default adapts to the open files, so it deserves a warning only if there are very few.
    let per_port = limits.chosen_connections().unwrap_or(CONNECTIONS_MIN);
    let has_websockets = addresses.iter().any(|address| matches!(address, PortAddress::Http(_)));
    let connections = addresses.iter().filter(has_socket_per_client).count().saturating_mul(per_port);
    connections.saturating_add(if has_websockets { limits.websockets } else { 0 })
}

/// The name of a port in the supervision tree.
fn row_name(address: &PortAddress) -> String {
    match address {
        PortAddress::Http(_) => address.to_string(),
        PortAddress::Qtalk(_) | PortAddress::GopherPipe { .. } => format!("{}+{address}", address.protocol()),
    }
}

/// Binds one port, and updates `address` with the bound address.
async fn bind(address: &mut PortAddress, shared: Arc<Shared>, frontend: &Frontend) -> io::Result<Listener> {
    let (certificate, origins) = (Arc::clone(&frontend.certificate), Arc::clone(&frontend.origins));
    match address {
        PortAddress::Qtalk(settings) => {
            let limiter = shared.session_limiter(qtalk::SESSION_BYTES);
            let binding =
                Box::pin(qtalk::bind(settings, shared, certificate, origins, frontend.publisher.clone()));
            Ok(Listener::limited(binding.await?, limiter))
        }
        PortAddress::Http(address) => {
            let router = Arc::new(Router::new(
                &shared,
                origins,
                frontend.files.clone(),
                frontend.publications.clone(),
                frontend.trusted_proxies.clone(),
            ));
            let accepted_max = router.gate.accepted_max();
            let serve = move |stream, remote| {
                connection::serve(Arc::clone(&router), Arc::clone(&certificate), stream, remote)
            };
            Ok(Listener { connections: tcp(address, serve).await?, accepted_max })
        }
        PortAddress::GopherPipe { socket, peer_name } => {
            let limiter = shared.session_limiter(gopherpipe::CONNECTION_BYTES);
            let default_identity =
                shared.port_default_identity(peer_name.as_deref(), socket.ip().is_loopback())?;
            let serve = move |stream, remote| {
                gopherpipe::serve(
                    Arc::clone(&shared),
                    Arc::clone(&certificate),
                    default_identity.clone(),
                    stream,
                    remote,
                )
            };
            Ok(Listener::limited(tcp(socket, serve).await?, limiter))
        }
    }
}

async fn tcp<F: Future<Output = ()> + Send + 'static>(
    address: &mut SocketAddr,
    serve: impl Fn(TcpStream, SocketAddr) -> F + Send + 'static,
) -> io::Result<IncomingConnections> {
    let listener = TcpListener::bind(*address).await?;
    *address = listener.local_addr()?;
    let accepted = accept::tcp(listener);
    Ok(accepted.map(move |(stream, remote)| serve(stream, remote).boxed()).boxed())
}

/// Serves all ports until the node has drained. `hold` makes the node's drain wait for this task.
async fn serve(ports: Vec<(String, Listener)>, shared: Arc<Shared>, hold: DrainHold) {
    let _close_on_drop = shared.closed.clone().drop_guard();
    let mut finished = pin!(async {
        join_all(ports.into_iter().map(|(name, incoming)| serve_port(name, incoming, &shared))).await;
        shared.draining().await;
        while shared.counters.websockets.current() > 0 {
            sleep(DRAIN_CHECK_EVERY).await;
        }
    });
    let follow_drain = async {
        tokio::select! {
            biased;
            () = hold.begun() => {}
            () = shared.node.task_group("gateway/catalog").supervise(|| shared.catalog.follow()) => {}
        }
        shared.drain_started.cancel();
        // `cut` resolves when the drain timeout has passed.
        hold.cut().await;
        // The drain has timed out. Abort the streams, which report the error to their callers. The node
        // aborts this task if they take too long.
        shared.streams_aborted.cancel();
        pending().await
    };
    tokio::select! {
        biased;
        () = follow_drain => {}
        () = &mut finished => {}
    }
}

/// Serves the connections of one port until the node drains and all connections have closed.
async fn serve_port(name: String, listener: Listener, shared: &Shared) {
    accept::supervise(&shared.node, &name, listener.connections, listener.accepted_max, shared.draining())
        .await;
}
