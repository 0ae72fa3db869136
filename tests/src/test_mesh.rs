//! Nodes of one mesh in this process, each started by the test itself.

use futures_util::future::join_all;
use qmesh::{Address, Authority, Identity, MemoryNetwork, Node, NodeBuilder};
use tokio::time::{Instant, sleep};

use crate::{millis, secs, watch};

/// Creates the nodes of one mesh, with any name and settings, in memory or over QUIC.
///
/// [`qmesh::testing::Mesh`] starts all nodes of a mesh at once and checks the mesh at the end, but its nodes
/// are numbered rather than named, and it does not support QUIC.
#[derive(Clone, Debug)]
pub struct TestMesh {
    /// The network of the nodes that [`node`](Self::node) creates. A node's address in it is its name.
    pub network: MemoryNetwork,
    /// The certificate authority of the mesh.
    pub authority: Authority,
    /// Issues the nodes' certificates. A node that is recreated with the same name keeps its id.
    pub identity: Identity,
}

impl TestMesh {
    /// Creates an empty mesh.
    ///
    /// # Panics
    /// If the CA cannot be created.
    #[must_use]
    pub fn new() -> Self {
        let authority = Authority::ephemeral("tests").expect("the CA is created");
        let identity = Identity::issued_by(&authority);
        Self { network: MemoryNetwork::new(7), authority, identity }
    }

    /// Returns a builder for a node in the in-memory network. Its seed is `node-0`.
    pub fn node(&self, name: &str) -> NodeBuilder {
        let builder = Node::builder(name).identity(self.identity.clone()).memory(&self.network);
        builder.seed(Address::memory("node-0"))
    }

    /// Starts the host, `node-0`, configured by `configure`, and a node named `guest` that serves nothing and
    /// only calls. Waits until their directories converge.
    ///
    /// # Panics
    /// If a node does not start, or they do not converge within ten seconds.
    pub async fn host_and_guest(&self, configure: impl FnOnce(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        let host = configure(self.node("node-0")).start().await.expect("the host starts");
        let guest = self.node("guest").start().await.expect("the guest starts");
        let nodes = [host, guest];
        watch::converged(&nodes, secs(10)).await;
        nodes
    }

    /// Starts a node on an address that a stopped node is about to release, retrying until the address is
    /// free.
    ///
    /// # Panics
    /// If that takes longer than ten seconds.
    pub async fn start_once_free(builder: impl Fn() -> NodeBuilder) -> Node {
        let end = Instant::now() + secs(10);
        loop {
            match builder().start().await {
                Ok(node) => return node,
                Err(error) => assert!(Instant::now() < end, "{error}"),
            }
            sleep(millis(20)).await;
        }
    }

    /// Shuts all these nodes down at the same time.
    pub async fn shut_down(nodes: impl IntoIterator<Item = Node>) {
        let nodes: Vec<_> = nodes.into_iter().collect();
        join_all(nodes.iter().map(Node::shutdown)).await;
    }

    /// Returns a builder for a node that listens on QUIC on this host, with default settings. Its
    /// seeds are the addresses of `seed`.
    pub fn quic_node(&self, name: &str, seed: Option<&Node>) -> NodeBuilder {
        let mut builder = Node::builder(name).identity(self.identity.clone());
        for address in seed.iter().flat_map(|seed| seed.addresses()) {
            builder = builder.seed(address);
        }
        builder
    }
}

impl Default for TestMesh {
    fn default() -> Self {
        Self::new()
    }
}
