//! The open port: accepts connections, and lets them finish when the node drains.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use qmesh::outside::DrainHold;
use tokio::{net::TcpListener, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::{certificate::Certificate, connection, router::Router, shared::Shared};

/// The pause after the system has refused to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often a draining port looks whether its WebSockets have ended.
const DRAIN_CHECK: Duration = Duration::from_millis(10);

/// The open port of a gateway. Dropping it closes the port and all its connections at once. Keep it until
/// [`Node::shutdown`](qmesh::Node::shutdown) has returned, and requests that are under way can finish.
#[derive(Debug)]
#[must_use = "the port is closed when this is dropped"]
pub struct Port {
    address: SocketAddr,
    _serving: AbortOnDropHandle<()>,
}

type Connections = FuturesUnordered<AbortOnDropHandle<()>>;

impl Port {
    pub(crate) fn open(
        listener: TcpListener,
        shared: &Arc<Shared>,
        certificate: Certificate,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (router, hold) = (Arc::new(Router::new(shared)), shared.node.hold_drain());
        let serving = shared.node.spawn(serve(listener, router, Arc::new(certificate), hold));
        Ok(Self { address, _serving: AbortOnDropHandle::new(serving) })
    }

    /// The address, with the port that the system has chosen.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

async fn serve(listener: TcpListener, router: Arc<Router>, certificate: Arc<Certificate>, hold: DrainHold) {
    let shared = &router.shared;
    let _closes = shared.closed.clone().drop_guard();
    let mut connections = Connections::new();
    tokio::select! {
        biased;
        () = hold.begun() => {}
        () = Box::pin(shared.catalog.follow(&shared.node)) => {}
        () = Box::pin(certificate.follow()) => {}
        () = accept(listener, &router, &certificate, &mut connections) => {}
    }
    shared.drain_begun.cancel();
    tokio::select! {
        biased;
        () = finished(&mut connections, shared) => return,
        _ = hold.cut() => shared.streams_cut.cancel(),
    }
    // The streams tell their callers. The node ends this task if they take too long.
    finished(&mut connections, shared).await;
}

async fn accept(
    listener: TcpListener,
    router: &Arc<Router>,
    certificate: &Arc<Certificate>,
    connections: &mut Connections,
) {
    let Shared { node, limits, .. } = &*router.shared;
    loop {
        tokio::select! {
            biased;
            // The panic hook reports a panic, which ends one connection.
            Some(_ended) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < limits.connections => match accepted {
                Ok((stream, remote)) => {
                    let served = connection::serve(Arc::clone(router), Arc::clone(certificate), stream, remote);
                    connections.push(AbortOnDropHandle::new(node.spawn(served)));
                }
                Err(error) => {
                    tracing::debug!(target: "qmesh::gateway", %error, "no connection was accepted");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

/// Resolves when all connections and WebSockets have ended.
async fn finished(connections: &mut Connections, shared: &Shared) {
    while connections.next().await.is_some() {}
    while shared.counters.websockets.now() > 0 {
        sleep(DRAIN_CHECK).await;
    }
}
