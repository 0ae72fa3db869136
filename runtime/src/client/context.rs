//! The clients that a service makes, on the node that runs the service.

use std::sync::Arc;

use crate::{
    client::{Client, ServiceClient},
    node::NodeInner,
    service::{Context, Contract, Host, WarmUp},
};

impl Context {
    /// A client of any service of the mesh, this one included.
    #[must_use]
    pub fn client<T: ServiceClient>(&self) -> T {
        client_of(self.host(), T::Contract::NAME)
    }

    /// A client of the service of this name, as [`Node::client_named`](crate::Node::client_named)
    /// makes one.
    #[must_use]
    pub fn client_named<T: ServiceClient>(&self, name: &str) -> T {
        client_of(self.host(), name)
    }
}

impl WarmUp {
    /// A client of any service of the mesh. Calls of the service that warms up go to other nodes
    /// that serve it.
    #[must_use]
    pub fn client<T: ServiceClient>(&self) -> T {
        client_of(&self.host, T::Contract::NAME)
    }

    /// A client of the service of this name, as [`Node::client_named`](crate::Node::client_named)
    /// makes one.
    #[must_use]
    pub fn client_named<T: ServiceClient>(&self, name: &str) -> T {
        client_of(&self.host, name)
    }
}

fn client_of<T: ServiceClient>(host: &Arc<dyn Host>, service: &str) -> T {
    T::from_client(Client::named(node_of(host), service))
}

/// The node behind the host of a service.
pub(crate) fn node_of(host: &Arc<dyn Host>) -> Arc<NodeInner> {
    Arc::clone(host).as_any().downcast().expect("services run on nodes")
}
