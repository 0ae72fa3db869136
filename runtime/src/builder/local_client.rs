//! The private node of a [local client](crate::ServiceClient::local).

use std::sync::Arc;

use qmesh_transport::{Authority, Identity, MemoryNetwork};

use crate::{
    client::{NodeOwner, StartAlone},
    handle::Node,
    node::{NodeInner, StartError},
    service::{Serve, Server},
};

impl<C: Serve<S>, S: Send + 'static> StartAlone for Server<C, S> {
    async fn start_alone(self) -> Result<(Arc<NodeInner>, NodeOwner), StartError> {
        let identity = Identity::issued_by(&Authority::ephemeral("local")?);
        let network = MemoryNetwork::new(0);
        let node = Node::builder("local").identity(identity).memory(&network).serve(self).start().await?;
        Ok((Arc::clone(node.inner()), Arc::new(node)))
    }
}
