//! One HTTP/2 connection to a gRPC server, and the tasks that run it.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use qmesh::outside::WebConnector;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::Target;

/// Idle time before TCP keepalive probes start. HTTP/2 pings are not used, because gRPC servers close
/// connections that ping this often.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// An open connection. Dropping it aborts its tasks and all of its calls.
#[derive(Debug)]
pub(super) struct Connection {
    sender: SendRequest<Body>,
    /// Cancelled when the connection stops accepting calls. Calls in flight may continue.
    closed: CancellationToken,
    _tasks: Arc<Mutex<JoinSet<()>>>,
}

/// Spawns hyper's tasks into the connection's task set.
#[derive(Clone, Debug)]
struct Executor(Weak<Mutex<JoinSet<()>>>);

impl Connection {
    /// Connects to the server, without a timeout.
    pub(super) async fn open(target: &Target, tls: Option<&WebConnector>) -> io::Result<Self> {
        // Allow plaintext only to loopback addresses, because a resolver may return any address for
        // `localhost`.
        let is_allowed = |addr: &SocketAddr| tls.is_some() || addr.ip().is_loopback();
        let addrs: Vec<_> = lookup_host((target.host(), target.port())).await?.filter(is_allowed).collect();
        let stream = TcpStream::connect(&addrs[..]).await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream)
            .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
        match tls {
            Some(tls) => Self::handshake(tls.connect(target.host(), stream).await?).await,
            None => Self::handshake(stream).await,
        }
    }

    async fn handshake(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Self> {
        let tasks = Arc::new(Mutex::new(JoinSet::new()));
        let executor = Executor(Arc::downgrade(&tasks));
        let (sender, running) =
            http2::handshake(executor, TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let closed = CancellationToken::new();
        let closing = closed.clone().drop_guard();
        tasks.lock().spawn(async move {
            if let Err(error) = running.await {
                tracing::debug!(target: "qmesh::import", %error, "the connection to the server has ended");
            }
            drop(closing);
        });
        Ok(Self { sender, closed, _tasks: tasks })
    }

    pub(super) fn sender(&self) -> SendRequest<Body> {
        self.sender.clone()
    }

    /// Whether the connection has stopped accepting calls.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed() || self.closed.is_cancelled()
    }

    /// Resolves when the connection stops accepting calls. Cancel safe.
    pub(super) async fn closed(&self) {
        self.closed.cancelled().await;
    }
}

// === impl Executor ===

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, work: F) {
        let Some(tasks) = self.0.upgrade() else { return };
        let mut tasks = tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(work);
    }
}
