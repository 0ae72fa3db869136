//! A mesh with listeners for qtalk, and peers that dial them.

use qmesh::{Node, NodeBuilder};
use qmesh_gateway::{Gateway, PortAddress, Ports};
use qmesh_qtalk::{Address, CallError, Codec, Dialer, Handlers, Peer, PeerConfig};
use serde_json::Value;

use crate::fixture::{Fixture, eventually, open_gateway};

pub(super) const CODECS: [Codec; 2] = [Codec::Json, Codec::Cbor];

/// A mesh whose node `front` has a qtalk listener for each codec, in addition to its HTTP port.
pub(super) struct Harness {
    pub(super) mesh: Fixture,
    pub(super) listeners: Listeners,
}

pub(super) struct Listeners(Ports);

impl Harness {
    pub(super) async fn start() -> Self {
        Self::with(open_gateway(), |back| back).await
    }

    pub(super) async fn with(gateway: Gateway, back: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        let mesh = Box::pin(Fixture::start(open_gateway(), back)).await;
        Self { listeners: Listeners::open(gateway, &mesh.front).await, mesh }
    }

    /// Connects a peer, publishes its `methods` as the service `name`, and waits until both nodes see the
    /// service.
    pub(super) async fn published(
        &self,
        codec: Codec,
        handlers: Handlers,
        name: &str,
        methods: Value,
    ) -> Peer {
        let peer = self.listeners.dial(codec, handlers).await;
        publish(&peer, name, methods).await.unwrap();
        assert_eq!(endpoints(&self.mesh.front, name), 1);
        eventually("the other node sees the service", async || endpoints(&self.mesh.back, name) == 1).await;
        peer
    }
}

impl Listeners {
    pub(super) async fn open(gateway: Gateway, node: &Node) -> Self {
        let address = |codec| PortAddress::Qtalk(format!("tcp://127.0.0.1:0?codec={codec}").parse().unwrap());
        Self(Box::pin(gateway.open(node, CODECS.map(address))).await.unwrap())
    }

    pub(super) fn address(&self, codec: Codec) -> &Address {
        let found = self.0.addresses().iter().find_map(|port| match port {
            PortAddress::Qtalk(listener) if listener.codec == codec => Some(&listener.address),
            _ => None,
        });
        found.unwrap()
    }

    pub(super) async fn dial(&self, codec: Codec, handlers: Handlers) -> Peer {
        dial(self.address(codec), codec, handlers).await
    }
}

pub(super) async fn dial(address: &Address, codec: Codec, handlers: Handlers) -> Peer {
    Peer::new(Box::pin(Dialer::new().dial(address)).await.unwrap(), PeerConfig::new(codec), handlers)
}

/// Calls `qmesh.Publish`. The error is the node's message.
pub(super) async fn publish(peer: &Peer, name: &str, methods: Value) -> Result<(), String> {
    peer.call("qmesh.Publish", &(name, methods)).await.map_err(text)
}

/// Extracts the remote error message of a call.
pub(super) fn text(error: CallError) -> String {
    let CallError::Remote(text) = error else { panic!("{error}") };
    text
}

/// The number of a service's endpoints in this node's directory.
pub(super) fn endpoints(node: &Node, service: &str) -> usize {
    node.directory().snapshot().endpoints(service).len()
}
