//! Clients that send raw bytes. Only a service can create such a client.

use std::sync::{Arc, OnceLock};

use qmesh::{Caller, Codec, Context, Node, NodeBuilder, NodeRef, ServiceClient, raw::RawClient};
use qmesh_tests::{TestMesh, secs, watch};

/// `open` captures the node's `NodeRef`, from which raw clients are created.
#[qmesh::service(name = "tests.Door")]
trait Door {
    async fn open(&self, cx: &Context);
}

/// Creates clients on one node.
#[derive(Clone, Default)]
pub(crate) struct RawClients(Arc<OnceLock<NodeRef>>);

impl RawClients {
    pub(crate) fn of(&self, service: &str, codec: Codec) -> RawClient {
        self.0.get().unwrap().raw(service, codec, &Caller::outside("test").unwrap())
    }
}

impl Door for RawClients {
    async fn open(&self, cx: &Context) {
        self.0.get_or_init(|| cx.node_ref());
    }
}

/// Starts a serving node that `configure` sets up (the host), and a node that only calls (the guest). Returns
/// the nodes, and the raw clients of each node.
pub(crate) async fn host_and_guest(
    configure: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> ([Node; 2], [RawClients; 2]) {
    let mesh = TestMesh::new();
    let start = async |builder: NodeBuilder| {
        let clients = RawClients::default();
        let door = clients.clone();
        let node = builder.serve(DoorServer::new(move || door.clone())).start().await.unwrap();
        node.client::<DoorClient>().at(node.name()).open().await.unwrap();
        (node, clients)
    };
    let (host, on_host) = start(configure(mesh.node("node-0"))).await;
    let (guest, on_guest) = start(mesh.node("guest")).await;
    let nodes = [host, guest];
    watch::converged(&nodes, secs(10)).await;
    (nodes, [on_host, on_guest])
}
