//! Creates clients from within a service, on the node that runs it.

use std::sync::Arc;

use crate::{
    client::{Client, ServiceClient},
    node::NodeInner,
    service::{Context, Contract, Host, WarmUp},
};

impl Context {
    /// Returns a client for any service in the mesh, including this one.
    #[must_use]
    pub fn client<T: ServiceClient>(&self) -> T {
        client_of(self.host(), T::Contract::NAME)
    }

    /// Returns a client for the named service, like [`Node::client_named`](crate::Node::client_named).
    #[must_use]
    pub fn client_named<T: ServiceClient>(&self, name: &str) -> T {
        client_of(self.host(), name)
    }
}

impl WarmUp {
    /// Returns a client for any service in the mesh. Calls to the service that is warming up go to its
    /// instances on other nodes. If there is none, one-way sends without a key wait in this instance's queue.
    #[must_use]
    pub fn client<T: ServiceClient>(&self) -> T {
        client_of(&self.host, T::Contract::NAME)
    }

    /// Returns a client for the named service, like [`Node::client_named`](crate::Node::client_named).
    #[must_use]
    pub fn client_named<T: ServiceClient>(&self, name: &str) -> T {
        client_of(&self.host, name)
    }
}

fn client_of<T: ServiceClient>(host: &Arc<dyn Host>, service: &str) -> T {
    T::from_client(Client::named(node_of(host), service))
}

/// Downcasts a service's host to its node.
pub(crate) fn node_of(host: &Arc<dyn Host>) -> Arc<NodeInner> {
    Arc::clone(host).as_any().downcast().expect("services run on nodes")
}
