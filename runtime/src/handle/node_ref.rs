//! A reference to a node, for services and tasks that run on that node.

use std::{
    fmt,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use qmesh_discovery::Directory;
use qmesh_transport::{Credentials, NodeId};

#[cfg(feature = "opentelemetry")]
use crate::telemetry::observe::{Metric, Reading};
use crate::{
    call::{Caller, Failure, stream::Receiver},
    client::{self, Client, DynamicError, JsonCall, RawClient, ServiceClient},
    codec::{Codec, Json},
    control::{changes, describe},
    description::Description,
    handle::{Node, drain_hold::DrainHold},
    node::NodeInner,
    service::{
        Context, KeyHost,
        authorize::{Decision, Policies},
    },
    telemetry::{MessageOperation, MessageSpan, Trace},
};

/// A reference to a node that does not keep the node running, as a [`Node`] would. So a service can keep
/// it: [`Context::node_ref`]. Cheap to clone.
#[derive(Clone)]
pub struct NodeRef(Arc<NodeInner>);

impl Context {
    /// The node that serves the call.
    #[must_use]
    pub fn node_ref(&self) -> NodeRef {
        NodeRef(client::node_of(self.host()))
    }
}

impl NodeRef {
    pub(super) const fn inner(&self) -> &Arc<NodeInner> {
        &self.0
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// Notes that a call found no instance of this service, so that `qmesh doctor` reports it. Clients do this by
    /// themselves. It is for a proxy that gives up before it makes a call.
    pub fn note_unserved(&self, service: &str) {
        self.inner().diagnostics().unserved.record(service, None);
    }

    /// The node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id()
    }

    /// As [`Node::directory`].
    #[must_use]
    pub fn directory(&self) -> &Directory {
        self.0.directory()
    }

    /// As [`Node::client`].
    #[must_use]
    pub fn client<T: ServiceClient>(&self) -> T {
        T::from_client(Client::new(Arc::clone(&self.0)))
    }

    /// As [`Node::spawn`].
    ///
    /// # Panics
    /// Outside a tokio runtime, if the node has no shards.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.0.spawn(work)
    }

    /// The date by the node's clock, which a simulation can move.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.clock().now_ms())
    }

    /// A random number, which a simulation takes from its seed. Not for secrets.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.0.random().next()
    }

    /// The node's own folder in the data directory, if it has one. No other process uses the folder while
    /// the node runs.
    #[must_use]
    pub fn folder(&self) -> Option<&Path> {
        self.0.folder()
    }

    /// The node's present certificate and key, which sign messages and verify the certificates of others.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.0.current_credentials()
    }

    /// Resolves when the directory has the other nodes: 2 gossip intervals after this node has found
    /// another node, or 5 after its start if it finds none.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn knows_mesh(&self) {
        Arc::clone(&self.0).knows_mesh().await;
    }

    /// What the policies in front of all services of this node decide about a call.
    #[must_use]
    pub fn decide(&self, caller: &Caller, service: &str, method: &str) -> Decision {
        let is_admitted = Policies::new(self.0.policies().to_vec()).admits(caller, service, method);
        if is_admitted { Decision::Allow } else { Decision::Deny }
    }

    /// Whether [`Rules`](crate::Rules) stand in front of all services of this node. Then
    /// [`decide`](Self::decide) allows only what a rule names.
    #[must_use]
    pub fn has_rules(&self) -> bool {
        !self.0.rules().is_empty()
    }

    /// Makes the node's shutdown wait until the returned value is dropped. The holder learns from that value
    /// when to finish its work.
    pub fn hold_drain(&self) -> DrainHold {
        DrainHold::new(self.0.drain())
    }

    /// How long services have from the beginning of a drain to the end of their
    /// [`stopping`](crate::Server::stopping) jobs.
    #[must_use]
    pub fn time_to_stop(&self) -> Duration {
        self.0.time_to_stop()
    }

    /// Logs a warning that the shutdown leaves something undone on which an operator may rely, such as a hand-over of
    /// data. [`Node::unfinished`] returns it, and `qmesh::run` then ends with exit code 1.
    pub fn note_unfinished(&self, what: impl Into<String>) {
        let what = what.into();
        tracing::warn!(target: "qmesh::node", "{what}");
        self.0.note_unfinished(what);
    }

    /// As [`Node::call_text`], for a caller from [outside](Caller::outside) of the mesh, and within the
    /// node's [`call_timeout`](crate::Config::call_timeout). The service's policies are asked about that
    /// caller, so the caller cannot use the rights of this node.
    ///
    /// # Errors
    /// The service's own error as JSON, or the failure of the call.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call.
    pub async fn call_for(
        &self,
        caller: &Caller,
        service: &str,
        method: &str,
        arguments: &Json,
    ) -> Result<Json, DynamicError<Json>> {
        let call = JsonCall { service, method, arguments, timeout: self.0.config().call_timeout, key: None };
        client::call_json(&self.0, Some(caller.clone()), call, Trace::Undecided).await
    }

    /// A client that calls a service with bytes in `codec`, for a caller from outside of the mesh. As with
    /// [`call_for`](Self::call_for), the service's policies are asked about that caller.
    #[must_use]
    pub fn raw(&self, service: &str, codec: Codec, caller: &Caller) -> RawClient {
        RawClient::new(Arc::clone(&self.0), service, codec, caller.clone())
    }

    /// The contract of a service, from this node if it serves it, or else from the ready endpoint
    /// that started last. Waits for an endpoint for up to [`call_timeout`](crate::Config::call_timeout).
    /// Policies are not asked: all members and command lines of the mesh may read a contract.
    ///
    /// # Errors
    /// No node serves the service, or none answers. The reason is
    /// [`Incompatible`](crate::Reason::Incompatible) if all are of a version without descriptions.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn describe(&self, service: &str) -> Result<Description, Failure> {
        describe::describe(&self.0, service, self.0.config().call_timeout).await
    }

    /// Watches a service on all nodes, with all its entities. An item says that `&self` methods may
    /// answer differently than before the last item: a `&mut self` call has ended, the service has
    /// called [`Context::changed`], a state was lost, or an endpoint came or went.
    ///
    /// Call this first, then read, and read again after each item: no change is missed. Changes that
    /// happen while an item waits are merged into that item. While an endpoint cannot be watched,
    /// because it is out of reach or of an older version, an item comes about every second.
    /// Dropping the receiver ends the watch. The stream breaks when this node stops.
    ///
    /// # Errors
    /// This node has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn changes(&self, service: &str) -> Result<Receiver<()>, Failure> {
        changes::watch(&self.0, service).await
    }

    /// Begins the span of an operation on a message, for services that store or route messages. `None` if there is
    /// no trace to continue.
    #[must_use]
    pub fn message_span(&self, operation: MessageOperation<'_>) -> Option<MessageSpan> {
        operation.begin(self.0.telemetry(), self.name())
    }

    /// Exports a metric with those of the node, until the node ends. `read` is called whenever the
    /// program's reader asks. Call this once for each metric. Needs the feature `opentelemetry`.
    #[cfg(feature = "opentelemetry")]
    pub fn observe(&self, metric: &Metric, read: impl Fn() -> Vec<Reading> + Send + Sync + 'static) {
        let Some(meter) = self.0.telemetry().meter() else { return };
        let node = Arc::downgrade(&self.0);
        let runs = move || node.upgrade().is_some_and(|node| !node.has_ended());
        meter.observe(metric, move || if runs() { read() } else { Vec::new() });
    }
}

// === impl NodeRef ===

impl From<&Node> for NodeRef {
    fn from(node: &Node) -> Self {
        Self(Arc::clone(node.inner()))
    }
}

impl From<&Context> for NodeRef {
    fn from(cx: &Context) -> Self {
        cx.node_ref()
    }
}

impl From<&Self> for NodeRef {
    fn from(node: &Self) -> Self {
        node.clone()
    }
}

impl fmt::Debug for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeRef").field(&self.name()).finish()
    }
}
