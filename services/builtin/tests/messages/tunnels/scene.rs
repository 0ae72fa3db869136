//! A mesh in memory, with servers and clients on the loopback interface.

use std::{future::Future, time::Duration};

use qmesh::{Address, Authority, Identity, MemoryNetwork, Node, NodeBuilder};
use qmesh_services::tunnel::{Exposure, Forwarder, Forwarding};
use qmesh_test_support::wait::until;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// The timeout for every step. It is long enough for a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);

/// The fixture of the tunnel tests: the in-memory network and the CA that all nodes of a test share.
pub(crate) struct Scene {
    network: MemoryNetwork,
    authority: Authority,
}

/// Converts an `Address` to the socket address that a TCP client connects to.
pub(crate) fn socket(address: &Address) -> std::net::SocketAddr {
    address.socket().unwrap()
}

pub(crate) async fn listener() -> (TcpListener, Address) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::tcp(listener.local_addr().unwrap());
    (listener, address)
}

pub(crate) fn any_port() -> Address {
    "tcp://127.0.0.1:0".parse().unwrap()
}

/// Awaits a future, and panics if it takes longer than [`WAIT_MAX`].
pub(crate) async fn in_time<T>(what: impl Future<Output = T>) -> T {
    timeout(WAIT_MAX, what).await.expect("the operation completes within WAIT_MAX")
}

/// Sends `request`, closes the write half, and reads to the end.
pub(crate) async fn ask(mut stream: TcpStream, request: &[u8]) -> std::io::Result<Vec<u8>> {
    in_time(async {
        stream.write_all(request).await?;
        stream.shutdown().await?;
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).await?;
        Ok(reply)
    })
    .await
}

impl Scene {
    pub(crate) fn new() -> Self {
        Self { network: MemoryNetwork::new(5), authority: Authority::ephemeral("test").unwrap() }
    }

    pub(crate) fn node(&self, name: &str) -> NodeBuilder {
        let identity = Identity::issued_by(&self.authority);
        let node = Node::builder(name).identity(identity).memory(&self.network);
        node.seed(Address::memory("app"))
    }

    /// A node that exposes a server as `db`.
    pub(crate) async fn exposer(&self, name: &str, exposure: Exposure) -> Node {
        self.node(name).serve(exposure.server("db")).start().await.unwrap()
    }

    /// Starts the node `app` with a port forwarded to `db`, once that node has discovered the given number of
    /// exposers (nodes that expose a server as `db`).
    pub(crate) async fn port(&self, exposers: usize) -> (Node, Forwarder) {
        let app = self.node("app").start().await.unwrap();
        wait_for_exposers(&app, exposers).await;
        let port = Forwarding::to("db").listen(&app, &any_port()).await.unwrap();
        (app, port)
    }

    /// Exposes a listener as `db`, and forwards a port to it. Returns the listener, the exposing node, the
    /// forwarding node and the port. The test must accept the connections on the listener.
    pub(crate) async fn tunnel(&self) -> (TcpListener, Node, Node, Forwarder) {
        let (server, address) = listener().await;
        let host = self.exposer("host", Exposure::of(address)).await;
        let (app, port) = self.port(1).await;
        (server, host, app, port)
    }
}

pub(crate) async fn wait_for_exposers(node: &Node, count: usize) {
    until(WAIT_MAX, || node.directory().snapshot().endpoints("db").len() == count).await;
}

/// Accepts the next client connection. Skips health checks, which only connect and close.
pub(crate) async fn accept(server: &TcpListener) -> TcpStream {
    in_time(async {
        loop {
            let (stream, _client) = server.accept().await.unwrap();
            let mut first = [0];
            // A health check closes immediately, whereas the clients of these tests send first.
            if stream.peek(&mut first).await.is_ok_and(|count| count > 0) {
                return stream;
            }
        }
    })
    .await
}
