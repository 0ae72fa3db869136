//! Accepts workers, and tells when the last one has gone.

use std::{fmt, fs::File, io, sync::Arc};

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use qmesh::{
    NodeRef,
    limit::{Limit, Slots},
    outside::io_task,
};
use qmesh_ingress::accept;
use qmesh_services::topics::Topics;
use tokio::io::AsyncWrite;

use crate::{operations::Shared, port::Port, session};

type SharedWriter = Arc<tokio::sync::Mutex<Box<dyn AsyncWrite + Send + Unpin>>>;

/// Serves workers on a node until that stops.
///
/// It holds the [`Port`]'s lock, and the connection of the last worker, which takes its close as the end of the node.
/// So keep it until the node has shut down.
pub struct Host {
    shared: Arc<Shared>,
    _last_worker: Arc<Mutex<Option<SharedWriter>>>,
    _lock: File,
}

impl Host {
    /// Starts to accept workers. The node serves `topics` once a worker uses them, unless it already does.
    ///
    /// # Errors
    /// The runtime cannot poll the socket.
    pub fn start(node: impl Into<NodeRef>, port: Port, topics: Topics) -> io::Result<Self> {
        Self::accept_workers(node.into(), port, topics)
    }

    /// Has no type parameters, so that the sessions are compiled in this crate.
    fn accept_workers(
        node: NodeRef,
        Port { endpoint, listener, lock }: Port,
        topics: Topics,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(node, topics));
        let last_worker = Arc::<Mutex<_>>::default();
        let services = Arc::downgrade(&shared.services);
        shared
            .node
            .diagnostics()
            .add_check(move || services.upgrade().map(|it| it.warnings()).unwrap_or_default());
        let (for_sessions, last, token) =
            (Arc::clone(&shared), Arc::clone(&last_worker), Arc::<str>::from(endpoint.token()));
        let sessions = listener.connections()?.map(move |(reader, writer)| {
            let (shared, last, token) = (Arc::clone(&for_sessions), Arc::clone(&last), Arc::clone(&token));
            io_task(async move {
                let writer: SharedWriter = Arc::new(writer.into());
                let keep_open = || *last.lock() = Some(Arc::clone(&writer));
                session::serve(shared, &token, (reader, &mut *writer.lock().await), keep_open).await;
            })
        });
        let (sessions, accepted_max) =
            accept::limited(sessions, Slots::patient(shared.node.limiter(Limit::Workers)));
        shared.node.spawn(accept::supervise(
            &shared.node,
            "workers",
            sessions,
            accepted_max,
            shared.members.closing.clone().cancelled_owned(),
        ));
        Ok(Self { shared, _last_worker: last_worker, _lock: lock })
    }

    /// Resolves when the last worker has left or died, and its time to linger has passed. The host is then closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn deserted(&self) {
        self.shared.members.close_when_deserted().await;
    }

    /// Takes no further workers. Call this before the node shuts down: the present workers serve its drain.
    pub fn close(&self) {
        self.shared.members.closing.cancel();
        self.shared.services.changed.notify_waiters();
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}
