//! The calling side: clients of services, on this node or anywhere in the mesh.
//!
//! | | |
//! |---|---|
//! | A call begins | `call.rs`, `stream_call.rs`, `one_way.rs` |
//! | An endpoint is picked | `table.rs`, `balance.rs`; among which ones, `route.rs`, `selection.rs` |
//! | A call leaves this node | `outgoing_calls.rs`; with streams, `outgoing_stream_call.rs` |
//! | A call waits for an endpoint, or tries the next one | `attempts.rs`, `reach.rs` |
//! | A retry is allowed or not | `retry.rs`, `retry_budget.rs`; beside a stalled attempt, `hedge.rs` |
//! | A session is dialled | `node/peers/connection.rs`, `node/peers/dial.rs` |

mod answer;
mod attempts;
mod balance;
mod call;
mod candidates;
mod choice;
mod context;
mod dynamic;
mod each;
mod encoded;
mod hedge;
mod holder;
mod invocation;
mod load;
mod local_call;
mod monitor;
mod one_way;
mod one_way_credit;
mod one_way_refusals;
pub(crate) mod open;
mod options;
pub(crate) mod outgoing_calls;
pub(crate) mod outgoing_stream_call;
mod pending_calls;
mod pinning;
mod raw;
mod reach;
mod reference;
mod referred;
mod remote;
mod reply_timeout;
mod retry;
mod retry_budget;
mod route;
mod routes;
mod selection;
mod setters;
mod stream_call;
mod table;
mod turns;

use std::{fmt, sync::Arc};

pub(crate) use attempts::{CallAttempts, DedicatedChannel, StreamEndpoint};
pub use call::Call;
pub use candidates::Candidate;
pub(crate) use choice::Choice;
pub(crate) use context::node_of;
pub use dynamic::{DynamicCall, DynamicClient, DynamicError, ServiceError, StreamAnswer};
pub(crate) use dynamic::{JsonCall, call_json, methods, read_answer, read_streams};
pub use each::FromNode;
pub(crate) use encoded::EncodedArguments;
pub use local_call::Make;
pub use monitor::Monitor;
pub use one_way::OneWay;
pub(crate) use options::CallOptions;
pub(crate) use raw::{NamedStreamCall, NamedStreams, attempts_by_name, terms_by_name};
pub use raw::{RawClient, RawRequest};
pub(crate) use remote::PeerEndpoint;
pub(crate) use reply_timeout::ReplyTimeout;
pub(crate) use route::{Route, RouteSpec};
pub(crate) use routes::Routes;
pub use stream_call::StreamCall;

use qmesh_discovery::NodeRecord;
use qmesh_transport::{Authority, Identity, MemoryNetwork};

use crate::{
    __private::{Answers, Forms, Returns, StreamForms, Upload},
    builder::StartError,
    call::{Failure, key::CallKey},
    client::{
        invocation::Invocation, local_call::downcast, options::CallTerms, pinning::Pinning,
        selection::Selection, table::EndpointTable,
    },
    codec::Codec,
    contract::{Reference, Remote},
    handle::Node,
    layer::{CallLayer, LayerSide, Layers},
    node::{NodeInner, Target},
    service::{Contract, LocalEndpoint, Serve, Server, StreamReply},
};

/// Calls the services of contract `C`, on this node or anywhere in the mesh.
///
/// Cheap to make and to clone. Making a client cannot fail: each call waits for an endpoint until
/// its deadline.
pub struct Client<C: Contract> {
    core: Arc<ClientCore>,
    layers: Option<Arc<Layers>>,
    contract: std::marker::PhantomData<fn() -> C>,
}

/// What all clones of a client share. Each call takes one reference to it.
#[derive(Clone)]
struct ClientCore {
    node: Arc<NodeInner>,
    route: Arc<Route>,
    pinning: Option<Arc<Pinning>>,
    /// The node that runs for this client alone ([`ServiceClient::local`]).
    _own_node: Option<Node>,
}

/// The client that `#[qmesh::service]` writes for a contract, for example `ChatClient`.
pub trait ServiceClient: Sized {
    /// The contract that this client calls.
    type Contract: Contract;
    /// Wraps the untyped client.
    fn from_client(client: Client<Self::Contract>) -> Self;
    /// The untyped client.
    fn as_client(&self) -> &Client<Self::Contract>;

    /// A client that stays with one endpoint: the one that its first call goes to.
    ///
    /// Calls and sends of this client and its clones begin there in the order in which they are
    /// first polled, however large their arguments are. They are never retried. Calls with streams
    /// go to the same endpoint, each on its own channel, and so in no order with the others.
    ///
    /// Once the endpoint is lost, every call fails as *not sent*; call `pinned` again to get
    /// another endpoint. An endpoint on another node is lost when that node ends, drains or cannot
    /// be reached any more; an endpoint on this node, when the service has failed too often. A
    /// restart of the service after a panic keeps the endpoint.
    ///
    /// A call or a send that waits for a free slot delays those behind it.
    #[must_use]
    fn pinned(&self) -> Self {
        Self::from_client(self.as_client().pinned())
    }

    /// A client whose calls, one-way sends and calls with streams go to the instance on one node
    /// alone. The node is given by its name, or by its full [id](crate::Node::id).
    ///
    /// If that node does not offer the service, a call waits for it until its timeout, or fails at
    /// once with `fail_fast`; the failure names the node. Retries stay with the node, too, and find
    /// it again after a restart. An instance of weight 0 gets these calls, though it gets no others.
    ///
    /// ```
    /// # #[qmesh::service(name = "docs.Stock")]
    /// # trait Stock { async fn levels(&self) -> Vec<u32>; }
    /// # async fn look(stock: StockClient) -> Result<(), qmesh::Failure> {
    /// use qmesh::ServiceClient;
    ///
    /// let levels = stock.at("stock-2").levels().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    fn at(&self, node: &str) -> Self {
        Self::from_client(self.as_client().selecting(Selection::named(node)))
    }

    /// Asks every instance of the service that the directory knows, at once, and returns what each
    /// one answered, by the names of their nodes. The result is empty if no node offers the service.
    ///
    /// Each client that `ask` gets is one for a [single node](Self::at), so a slow or lost instance
    /// costs its own answer alone.
    ///
    /// ```
    /// # #[qmesh::service(name = "docs.Stock")]
    /// # trait Stock { async fn levels(&self) -> Vec<u32>; }
    /// # async fn look(stock: StockClient) {
    /// use qmesh::{FromNode, ServiceClient};
    ///
    /// for FromNode { node, answer } in stock.each(|one| async move { one.levels().await }).await {
    ///     match answer {
    ///         Ok(levels) => println!("{node} has {levels:?}"),
    ///         Err(failure) => println!("{node} gave no answer: {failure}"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future cancels all calls.
    fn each<T, F>(&self, ask: impl Fn(Self) -> F) -> impl Future<Output = Vec<FromNode<T>>> + Send
    where
        T: Send,
        F: Future<Output = T> + Send,
    {
        let client = self.as_client();
        let ask_one = move |record: &Arc<NodeRecord>| {
            ask(Self::from_client(client.selecting(Selection::Node(Arc::clone(record)))))
        };
        each::each(client.node(), client.route(), ask_one)
    }

    /// Waits for the end of the service: until no instance is left anywhere. After
    /// [`at`](Self::at), waits for the end of that instance; after [`by_key`](Self::by_key), for the
    /// end of the entity, or of the instance that owns the key. The returned future resolves once.
    ///
    /// An instance ends when it fails, since its state is lost then, although it restarts; and when
    /// its node leaves, restarts or falls silent. [`Ended`](crate::Ended) says which, and whether that is proven or
    /// presumed: a node that fell silent may only be cut off. If there is nothing to monitor, the
    /// future resolves at once with [`EndReason::NotThere`](crate::EndReason::NotThere).
    ///
    /// ```
    /// # #[qmesh::service(name = "docs.Stock")]
    /// # trait Stock { async fn reserve(&self, item: u64); }
    /// # async fn hold(stock: StockClient) -> Result<(), qmesh::Failure> {
    /// use qmesh::ServiceClient;
    ///
    /// let here = stock.at("stock-2");
    /// let mut monitor = here.monitor();
    /// monitor.ready().await; // no end is missed from here on
    /// here.reserve(7).await?;
    /// println!("{}: reserve again", monitor.await);
    /// # Ok(())
    /// # }
    /// ```
    fn monitor(&self) -> Monitor {
        let client = self.as_client();
        Monitor::new(client.node(), client.route())
    }

    /// A client whose calls, one-way sends and calls with streams are for a key, of 1 to 256 bytes: the
    /// number of a customer, for example. A service with [entities](Server::per_key) has one for each
    /// key. At any other service, all calls for a key go to the same instance, which can remember
    /// something about the key.
    ///
    /// The instance stays the same as long as the set of instances does. When one joins or leaves, only
    /// its own keys move; [`Server::weight`] sets its share. A call begins at the new instance after the
    /// calls for the key have ended at the old one. Meanwhile it waits, or is repeated, within its time.
    /// Calls with streams, and one-way sends, are not repeated.
    ///
    /// ```
    /// # #[qmesh::service(name = "docs.Orders")]
    /// # trait Orders { async fn place(&mut self, order: String) -> u32; }
    /// # async fn place(orders: OrdersClient) -> Result<(), qmesh::Failure> {
    /// use qmesh::ServiceClient;
    ///
    /// let number = orders.by_key("customer-7").place("a pear").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    fn by_key(&self, key: &str) -> Self {
        Self::from_client(self.as_client().selecting(Selection::Key(CallKey::new(key))))
    }

    /// A [reference](Remote) to the endpoint that a call of this client would go to now, with the
    /// [key](Self::by_key) of this client. After [`at`](Self::at) that is the instance on that node, after
    /// [`pinned`](Self::pinned) the pinned endpoint. Waits for an endpoint as a call does.
    ///
    /// # Errors
    /// No endpoint was reached in time, or the key is invalid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    fn remote(&self) -> impl Future<Output = Result<Remote<Self>, Failure>> + Send {
        let client = self.as_client();
        let (node, route) = (Arc::clone(client.node()), Arc::clone(client.route()));
        let finding = reference::of_route(node, route, client.pinning().cloned());
        async { finding.await.map(Remote::new) }
    }

    /// A client whose calls to other nodes use this codec. The default is [`Codec::Exact`], or
    /// [`Codec::Protobuf`] for a contract from a `.proto` file.
    ///
    /// If the service does not speak the codec, calls fail with [`Reason::UnknownCodec`](crate::Reason::UnknownCodec)
    /// and do not run. A call to a service of the same node moves its values, and uses no codec. If this
    /// client is [pinned](Self::pinned), the new one is pinned anew.
    #[must_use]
    fn with_codec(&self, codec: Codec) -> Self {
        Self::from_client(self.as_client().in_codec(codec))
    }

    /// A client whose calls go through a `tower` layer, for example a rate limit, a log, or a fault
    /// for a test. Its clones share the layer; this client stays without the layer. The first of
    /// several layers is the outermost, as in a `tower::ServiceBuilder`, whose `into_inner` makes
    /// one layer of many.
    ///
    /// Calls of every shape pass the layers. A call is forwarded once at most, since a
    /// [`Request`](crate::Request) cannot be copied; the runtime retries below the layers. Calls
    /// that wait until the layers are ready are served in the order of waiting. A one-way send is
    /// answered once it is sent, a call with streams once the service answers.
    ///
    /// A call is *not sent* if the layers drop it, fail, or are not ready before its deadline. An
    /// error of a layer after the call was forwarded is *unknown*, unless the layer passes on a
    /// [`Failure`](crate::Failure). Dropping the future of the service below cancels the call.
    ///
    /// A layer that hands a call to another task separates it from the call that the handler
    /// serves: the new call inherits neither deadline nor retries.
    #[must_use]
    fn layer(&self, layer: impl CallLayer) -> Self {
        Self::from_client(self.as_client().layered(layer))
    }

    /// A client of a service that runs in this process alone, for unit tests.
    ///
    /// Calls take the same way as calls to any service of the own node, through its queue and its
    /// actor, and the handlers have a [`Context`](crate::Context). The service ends with the last
    /// clone of the client.
    ///
    /// ```
    /// use qmesh::prelude::*;
    ///
    /// #[qmesh::service(name = "docs.Counter")]
    /// trait Counter {
    ///     async fn add(&mut self, amount: u64) -> u64;
    /// }
    ///
    /// #[derive(Default)]
    /// struct Count(u64);
    ///
    /// impl Counter for Count {
    ///     async fn add(&mut self, amount: u64) -> u64 {
    ///         self.0 += amount;
    ///         self.0
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let counter = CounterClient::local(CounterServer::new(Count::default)).await?;
    /// counter.add(40).await?;
    /// assert_eq!(counter.add(2).await?, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`], if the system gives no random numbers for the node's identity.
    fn local<S: Send + 'static>(
        server: Server<Self::Contract, S>,
    ) -> impl Future<Output = Result<Self, StartError>> + Send
    where
        Self::Contract: Serve<S>,
    {
        async { Ok(Self::from_client(Client::local(server).await?)) }
    }
}

impl<C: Contract> Client<C> {
    pub(crate) fn new(node: Arc<NodeInner>) -> Self {
        Self::named(node, C::NAME)
    }

    /// A client of the service of this name.
    pub(crate) fn named(node: Arc<NodeInner>, service: &str) -> Self {
        Self::with_node(node, service, None, None)
    }

    /// A client of what the reference means.
    pub(crate) fn referred(node: Arc<NodeInner>, reference: &Reference) -> Self {
        let whole = Self::with_node(node, &reference.service, Some(Target::of(reference)), None);
        match reference.key() {
            Some(key) => whole.selecting(Selection::Key(CallKey::new(key))),
            None => whole,
        }
    }

    fn with_node(
        node: Arc<NodeInner>,
        service: &str,
        target: Option<Target>,
        own_node: Option<Node>,
    ) -> Self {
        let codec = if C::PROTOBUF.is_some() { Codec::Protobuf } else { Codec::Exact };
        let route = routes::route_of(&node, service, target, C::METHODS, codec);
        Self {
            core: Arc::new(ClientCore { node, route, pinning: None, _own_node: own_node }),
            layers: None,
            contract: std::marker::PhantomData,
        }
    }

    async fn local<S: Send + 'static>(server: Server<C, S>) -> Result<Self, StartError>
    where
        C: Serve<S>,
    {
        let identity = Identity::issued_by(&Authority::ephemeral("local")?);
        let (network, name) = (MemoryNetwork::new(0), Arc::clone(&server.name));
        let node = Node::builder("local").identity(identity).memory(&network).serve(server).start().await?;
        Ok(Self::with_node(Arc::clone(node.inner()), &name, None, Some(node)))
    }

    fn pinned(&self) -> Self {
        let core = ClientCore { pinning: Some(Arc::default()), ..ClientCore::clone(&self.core) };
        Self { core: Arc::new(core), ..self.clone() }
    }

    /// A client whose calls may go to some of the endpoints only. If this client is pinned, the new
    /// one is pinned anew.
    fn selecting(&self, selection: Selection) -> Self {
        self.on_route(Arc::new(self.route().part(selection)))
    }

    pub(crate) fn candidates<T: ServiceClient<Contract = C>>(&self) -> Vec<Candidate<T>> {
        candidates::list(self.node(), self.route(), |one| T::from_client(self.selecting(one)))
    }

    /// A client for the same endpoints, with channels in that codec.
    fn in_codec(&self, codec: Codec) -> Self {
        let whole =
            routes::route_of(self.node(), self.service_name(), self.route().spec.target, C::METHODS, codec);
        self.on_route(match &self.route().selection {
            Selection::Any => whole,
            some => Arc::new(whole.part(some.clone())),
        })
    }

    fn on_route(&self, route: Arc<Route>) -> Self {
        let pinning = self.pinning().map(|_| Arc::default());
        Self {
            core: Arc::new(ClientCore { route, pinning, ..ClientCore::clone(&self.core) }),
            ..self.clone()
        }
    }

    fn layered(&self, layer: impl CallLayer) -> Self {
        let layers = Some(Arc::new(Layers::with(self.layers.as_deref(), LayerSide::Client, layer)));
        Self { layers, ..self.clone() }
    }

    const fn has_layers(&self) -> bool {
        self.layers.is_some()
    }

    fn without_layers(&self) -> Self {
        Self { layers: None, ..self.clone() }
    }

    fn pinning(&self) -> Option<&Arc<Pinning>> {
        self.core.pinning.as_ref()
    }

    pub(crate) fn node(&self) -> &Arc<NodeInner> {
        &self.core.node
    }

    /// The name of the service in the mesh.
    pub(crate) fn service_name(&self) -> &Arc<str> {
        &self.core.route.spec.service
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        &self.core.route
    }

    /// The endpoint on this node, if calls go there.
    ///
    /// An endpoint with another version of the contract is skipped if other nodes have one. An endpoint
    /// without a Rust contract is left to the attempts, which call it with bytes.
    ///
    /// # Errors
    /// The only endpoint has another version of the contract: *not sent*.
    #[inline]
    fn local_endpoint(table: &EndpointTable) -> Result<Option<Arc<LocalEndpoint<C>>>, Failure> {
        match &table.local {
            None => Ok(None),
            Some(local) => match downcast(Arc::clone(local)) {
                Err(_other) if local.is_raw() || table.remotes().next().is_some() => Ok(None),
                here => here.map(Some),
            },
        }
    }

    /// As [`local_endpoint`](Self::local_endpoint), for a one-way send. It stays here unless calls avoid this node.
    #[inline]
    fn local_for_send(table: &EndpointTable) -> Result<Option<Arc<LocalEndpoint<C>>>, Failure> {
        if table.local.is_none() || table.avoids_local() { Ok(None) } else { Self::local_endpoint(table) }
    }

    /// The attempts of a call that has to wait for an endpoint, or to be retried.
    fn new_attempts(&self, terms: CallTerms) -> CallAttempts {
        let skips_local = {
            let table = self.route().table(self.node());
            table.local.as_ref().is_some_and(|local| !local.is_raw())
                && matches!(Self::local_endpoint(&table), Ok(None))
        };
        let attempts = CallAttempts::new(Arc::clone(self.node()), Arc::clone(self.route()), terms);
        if skips_local { attempts.remote_only() } else { attempts }
    }

    /// A call of the method with this number. `make` builds the typed call for an endpoint on this
    /// node.
    #[inline]
    pub fn call<A, R: Returns>(
        &self,
        method: usize,
        arguments: A,
        make: Make<C, A, R>,
        forms: Forms<R>,
    ) -> Call<C, A, R> {
        Call::new(self.clone(), method, arguments, make, forms)
    }

    /// A call with streams of the method with this number.
    pub fn call_with_streams<A, U: Upload, R: Answers>(
        &self,
        method: usize,
        (arguments, upload): (A, U),
        make: fn(A, U, StreamReply<R>) -> C::Call,
        forms: StreamForms<U, R>,
    ) -> StreamCall<C, A, U, R> {
        StreamCall::new(Invocation::new(self.clone(), method), arguments, upload, make, forms)
    }

    /// A one-way send of the method with this number.
    #[inline]
    pub fn send<A>(&self, method: usize, arguments: A, make: fn(A) -> C::Call) -> OneWay<C, A> {
        OneWay::new(self.clone(), method, arguments, make)
    }
}

// === impl Client ===

impl<C: Contract> Clone for Client<C> {
    #[inline]
    fn clone(&self) -> Self {
        Self { core: Arc::clone(&self.core), layers: self.layers.clone(), contract: std::marker::PhantomData }
    }
}

impl<C: Contract> fmt::Debug for Client<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(self.service_name()).finish()
    }
}
