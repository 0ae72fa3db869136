//! How programs make a [`Remote`], and a client of it.

use std::{borrow::Cow, sync::Arc};

use heck::ToUpperCamelCase as _;
use qmesh_transport::NodeId;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::{
    call::Caller,
    client::{self, Client, RawClient, ServiceClient},
    codec::Codec,
    contract::Remote,
    description::{Description, remotes},
    handle::{Node, node_ref::NodeRef},
    node::Target,
    service::{Context, Contract},
};

impl<C> Remote<C> {
    /// The id of the node. Needs the feature `node`, as the other functions here do.
    #[must_use]
    pub fn node(&self) -> NodeId {
        Target::of(self.reference()).node
    }

    /// A client that calls with bytes, as [`NodeRef::raw`] makes one. All its calls are for the key of the
    /// reference, if that has one.
    #[must_use]
    pub fn raw(&self, node: impl Into<NodeRef>, codec: Codec, caller: &Caller) -> RawClient {
        RawClient::referred(Arc::clone(node.into().inner()), self.reference(), codec, caller.clone())
    }
}

impl<C: ServiceClient> Remote<C> {
    /// A client that calls what this reference means, from `node`: a handler's `cx`, a `&Node` or a `&NodeRef`.
    /// Cheap, and cannot fail.
    ///
    /// Calls of every shape go to that endpoint alone, retries included. A call waits within its deadline while
    /// this node has not heard of the endpoint's node, or cannot reach it. A call fails at once with
    /// [`Reason::Stale`](crate::Reason::Stale) when the endpoint is known to have ended.
    #[must_use]
    pub fn client(&self, node: impl Into<NodeRef>) -> C {
        C::from_client(Client::referred(Arc::clone(node.into().inner()), self.reference()))
    }
}

impl Context {
    /// A reference to what serves this call: this instance of the service, this entity, or this callback.
    ///
    /// The reference outlives a restart after a panic, and the putting away of an entity. `T` is the client of this
    /// service's contract; calls of any other method are *not executed*.
    #[must_use]
    pub fn remote<T>(&self) -> Remote<T> {
        let core = self.core();
        let target = Target::here(&client::node_of(self.host()), core.callback);
        Remote::new(target.reference(&core.name, core.entity().map(|key| &**key)))
    }
}

impl Node {
    /// A reference to this node's instance of a service, or `None` if the node does not serve it. For a service of
    /// another name or on another node, see [`ServiceClient::remote`].
    #[must_use]
    pub fn remote<T: ServiceClient>(&self) -> Option<Remote<T>> {
        let (node, service) = (self.inner(), T::Contract::NAME);
        let is_served = node.is_warming(service) || node.service(service).is_some();
        is_served.then(|| Remote::new(Target::here(node, None).reference(service, None)))
    }
}

// === impl Remote ===

impl<C: ServiceClient> JsonSchema for Remote<C> {
    fn schema_name() -> Cow<'static, str> {
        format!("RemoteOf{}", C::Contract::NAME.to_upper_camel_case()).into()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("qmesh::Remote<{}>", C::Contract::NAME).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        remotes::schema(C::Contract::NAME, generator, Description::nested::<C::Contract>)
    }
}
