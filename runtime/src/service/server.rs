//! The description of a service: its factory, settings, policies and layers. A node starts the
//! service from it.

use std::{
    fmt,
    marker::PhantomData,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use qmesh_discovery::ServiceRecord;
use ractor::{Actor, ActorCell, SpawnErr};

use crate::{
    call::{Caller, Method},
    codec::Codec,
    contract::{CallbackId, wrong_name},
    layer::{CallLayer, LayerSide, Layers},
    service::{
        Contract, Described, Endpoint, LocalEndpoint, Serve,
        actor::{ServiceActor, ServiceArguments},
        authorize::{Decision, Policies, Policy, Rules},
        context::ServiceCore,
        entities::{self, Activations, EntitySettings, Making, ManagerParts},
        host::Host,
        inbox::Inbox,
        lifecycle::{Factory, Job, Lifecycle, NamedJob},
        warm_up::{Hook, WarmUp},
    },
    supervisor::{RestartPolicy, looper},
    task::{Executor, Tasks},
    telemetry::ServiceTelemetry,
    time::rate_limit::RateLimit,
};

/// At most one event about calls that policies refused is reported in this time, with the number of
/// refusals.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// Default limit of queued and running calls. Further calls wait up to 100 ms, and are then *not executed*.
const QUEUE: usize = 1024;
/// The time without a call after which an entity is put away, unless the server says otherwise.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How many entities may live on a node, unless the server says otherwise.
const ENTITIES_MAX: usize = 100_000;
/// At most this many events about failed jobs are reported at once, and then one in each second.
const JOB_EVENTS: u32 = 16;

/// A service of contract `C` that a node can run: pass it to
/// [`NodeBuilder::serve`](crate::NodeBuilder::serve).
///
/// It holds a factory instead of a value, because the service needs a new state after a panic.
pub struct Server<C, S> {
    pub(crate) name: Arc<str>,
    factory: Factory<S>,
    /// Unused if the service has one state for all calls.
    entities: EntityLimits,
    /// Makes the actor, or the keeper of entities. As a pointer, it lets the compiler leave out the
    /// code of the other one.
    spawnable: fn(Self, Arc<dyn Host>) -> SpawnableService,
    queue: usize,
    restart: Option<RestartPolicy>,
    version: String,
    weight: u32,
    policies: Vec<Policy>,
    warm_up: Option<Hook>,
    lifecycle: Lifecycle<S>,
    layers: Option<Layers>,
    on_shard: bool,
    /// Set for a service without a Rust contract.
    described: Option<Arc<Described>>,
    codecs: Vec<Codec>,
    /// Set for a callback.
    callback: Option<CallbackId>,
    companions: Vec<Box<dyn AnyServer>>,
    /// Set for a companion: the name of the service that it accompanies.
    main: Option<Arc<str>>,
    contract: PhantomData<fn() -> C>,
}

/// How long entities live without calls, and how many.
#[derive(Clone, Copy, Debug)]
struct EntityLimits {
    idle_timeout: Duration,
    entities_max: usize,
}

/// Why a node does not start a service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServiceStartError {
    /// The node serves another service of the same name.
    #[error("{0} is served already")]
    NameTaken(Arc<str>),
    /// No service can have that name.
    #[error("{0}")]
    WrongName(String),
    /// A job would run again and again without a pause.
    #[error("its job `{0}` would run without a pause: give `every` a period above zero")]
    NoPeriod(&'static str),
    /// The supervisor could not start its actor.
    #[error("{0}")]
    Actor(String),
}

/// A [`Server`] without the types of its contract and state.
pub(crate) trait AnyServer: Send + Sync + 'static {
    /// Checks the settings.
    ///
    /// # Errors
    /// The service cannot run with them.
    fn check(&self) -> Result<(), ServiceStartError>;
    fn name(&self) -> &Arc<str>;
    /// The name of the contract.
    fn contract(&self) -> &'static str;
    fn record(&self) -> ServiceRecord;
    fn restart(&self) -> RestartPolicy;
    /// Makes the service a callback.
    fn unlist(&mut self, id: CallbackId);
    /// Takes the companions, which now know this service and have its policies.
    fn take_companions(&mut self) -> Vec<Box<dyn AnyServer>>;
    /// Makes the service a companion.
    fn accompany(&mut self, main: &Arc<str>, policies: &[Policy]);
    /// The service that this one accompanies.
    fn main(&self) -> Option<Arc<str>>;
    fn start(self: Box<Self>, host: Arc<dyn Host>) -> SpawnableService;
}

/// A service that the supervisor can start and restart.
pub(crate) struct SpawnableService {
    pub(crate) endpoint: Arc<dyn Endpoint>,
    pub(crate) spawn: SpawnService,
}

pub(crate) type SpawnService =
    Box<dyn Fn(ActorCell) -> BoxFuture<'static, Result<ActorCell, SpawnErr>> + Send + Sync + 'static>;

impl<C: Serve<S>, S: Send + 'static> Server<C, S> {
    /// A service whose state is made by `factory`, at the start and after every panic.
    pub fn new(factory: impl Fn() -> S + Send + Sync + 'static) -> Self {
        Self::of(Arc::new(move |_no_key| Ok(factory())), Self::into_actor)
    }

    /// As [`new`](Self::new), with a factory that may fail, since it opens a database, for example.
    ///
    /// If it fails when the node starts, the node does not start:
    /// [`StartError::Service`](crate::StartError::Service) has the text of the error. If it fails after
    /// a panic, that is one more failure of the service, and its [restart policy](Self::restart)
    /// decides.
    pub fn try_new<E: fmt::Display>(factory: impl Fn() -> Result<S, E> + Send + Sync + 'static) -> Self {
        Self::of(Arc::new(move |_no_key| factory().map_err(|error| format!("{error:#}"))), Self::into_actor)
    }

    /// A service with an *entity* for each key: a state and a queue of its own, which `factory` makes
    /// when the first call for the key arrives. A client [for a key](crate::ServiceClient::by_key)
    /// reaches it.
    ///
    /// An entity lives on one node at a time. When instances of the service join or leave, some
    /// entities move: the last calls and the job at the [end](Self::stopping) run on the old node,
    /// before the entity is made anew on the next one. So keep the state in a store that all
    /// nodes reach, and load it at the [start](Self::started). During a partition or a pause, an entity may live
    /// twice: fence its writes with its [epoch](crate::Context::epoch).
    ///
    /// ```
    /// # use qmesh::prelude::*;
    /// #[qmesh::service(name = "docs.Cart")]
    /// trait Cart {
    ///     async fn add(&mut self, item: String) -> usize;
    /// }
    ///
    /// #[derive(Default)]
    /// struct Basket(Vec<String>);
    ///
    /// impl Cart for Basket {
    ///     async fn add(&mut self, item: String) -> usize {
    ///         self.0.push(item);
    ///         self.0.len()
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cart = CartClient::local(CartServer::per_key(|_key| Basket::default())).await?;
    /// assert_eq!(cart.by_key("ada").add("a pear").await?, 1);
    /// assert_eq!(cart.by_key("ada").add("a fig").await?, 2);
    /// assert_eq!(cart.by_key("bob").add("a fig").await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub fn per_key(factory: impl Fn(&str) -> S + Send + Sync + 'static) -> Self {
        Self::of(Arc::new(move |key| Ok(factory(key))), Self::into_keeper)
    }

    fn of(factory: Factory<S>, spawnable: fn(Self, Arc<dyn Host>) -> SpawnableService) -> Self {
        Self {
            name: C::NAME.into(),
            factory,
            entities: EntityLimits { idle_timeout: IDLE_TIMEOUT, entities_max: ENTITIES_MAX },
            spawnable,
            queue: QUEUE,
            restart: None,
            version: String::new(),
            weight: 1,
            policies: Vec::new(),
            warm_up: None,
            lifecycle: Lifecycle::NONE,
            layers: None,
            on_shard: false,
            described: None,
            codecs: Codec::ALL.into_iter().chain(C::PROTOBUF.map(|_| Codec::Protobuf)).collect(),
            callback: None,
            companions: Vec::new(),
            main: None,
            contract: PhantomData,
        }
    }

    /// This server with the methods of a description, in these codecs.
    pub(super) fn described(self, described: Arc<Described>, codecs: &[Codec]) -> Self {
        let name = described.description.service.as_str().into();
        Self { name, described: Some(described), codecs: codecs.to_vec(), ..self }
    }

    fn methods(&self) -> &'static [Method] {
        self.described.as_ref().map_or(C::METHODS, |described| described.methods)
    }

    /// The name of the service in the mesh (default: the name of its contract).
    ///
    /// One contract may have several names, each for services of its own, also on one node. Clients
    /// find such a service by [`Node::client_named`](crate::Node::client_named). The directory,
    /// rules, traces, metrics and tools know the service by this name alone. A name is made as that
    /// of a contract: of letters, digits and `_` in segments joined by `.`. Otherwise the node does
    /// not start.
    ///
    /// ```
    /// # use qmesh::{NodeBuilder, prelude::*};
    /// # #[qmesh::service(name = "docs.Stock")]
    /// # trait Stock { async fn levels(&self) -> Vec<u32>; }
    /// # #[derive(Default)] struct Shelf;
    /// # impl Stock for Shelf { async fn levels(&self) -> Vec<u32> { Vec::new() } }
    /// # fn furnish(builder: NodeBuilder) -> NodeBuilder {
    /// builder
    ///     .serve(StockServer::new(Shelf::default).named("stock.eu"))
    ///     .serve(StockServer::new(Shelf::default).named("stock.us"))
    /// # }
    /// # fn call(node: &Node) {
    /// let stock = node.client_named::<StockClient>("stock.eu");
    /// # }
    /// ```
    #[must_use]
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = name.into().into();
        self
    }

    /// How many calls may wait or run at a time (default 1024, at least 1). Further calls wait up
    /// to 100 ms for a place and are then refused as *not executed*; one-way sends wait without a
    /// limit. If the service has [entities](Self::per_key), this is how many calls may wait at each
    /// one.
    #[must_use]
    pub fn queue(mut self, calls: usize) -> Self {
        self.queue = calls.clamp(1, tokio::sync::Semaphore::MAX_PERMITS);
        self
    }

    /// After how long without a call an entity is put away (default 2 min). The job at its
    /// [end](Self::stopping) runs, and the next call makes the entity anew. A stream that goes on after
    /// its call was answered does not count as a call. No effect without [entities](Self::per_key).
    #[must_use]
    pub fn idle_timeout(mut self, time: Duration) -> Self {
        self.entities.idle_timeout = time;
        self
    }

    /// How many entities may live on this node (default 100,000). Past that, those without calls are
    /// put away, the longest unused first. No effect without [entities](Self::per_key).
    #[must_use]
    pub fn entities_max(mut self, count: usize) -> Self {
        self.entities.entities_max = count;
        self
    }

    /// How often the service may be restarted after panics, and how long each restart is delayed.
    ///
    /// Without a policy, the service is never given up. It restarts with a backoff of 10 ms to 1 s. After the
    /// panic of a handler, a waiting call ends that backoff, so that one bad request does not delay the others.
    #[must_use]
    pub const fn restart(mut self, policy: RestartPolicy) -> Self {
        self.restart = Some(policy);
        self
    }

    /// The version that the directory shows (default empty). It has no effect on who can call the
    /// service.
    #[must_use]
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = version.into();
        self
    }

    /// The share of calls that this endpoint gets relative to other endpoints of the service
    /// (default 1).
    #[must_use]
    pub const fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// Lets callers use a [codec of the program's own](crate::CustomCodec), too. Every service speaks
    /// MessagePack and JSON, and a contract from a `.proto` file speaks Protobuf; naming a built-in
    /// codec here changes nothing.
    #[must_use]
    pub fn codec(mut self, codec: Codec) -> Self {
        if matches!(codec, Codec::Custom(_)) && !self.codecs.contains(&codec) {
            self.codecs.push(codec);
        }
        self
    }

    /// Runs the service on one of the node's [`shards`](crate::Config::shards), always on the same
    /// one (default: in the runtime in which the node was started). Without shards this setting has
    /// no effect.
    ///
    /// Calls that arrive on sessions of that shard then wake no other thread. In return, a handler
    /// must not block the thread or compute for long: all sessions of the shard would wait for it.
    #[must_use]
    pub const fn on_shard(mut self) -> Self {
        self.on_shard = true;
        self
    }

    /// Prepares the service before it takes calls. For example, it fills a cache that the factory's
    /// state shares.
    ///
    /// Until the future has resolved, the service is not in the directory. Callers use other
    /// endpoints, or wait for one as they do when no node serves the service. A channel that is
    /// opened to it anyway is refused as *not executed*. [`Node::tree`](crate::Node::tree) shows
    /// that the service warms up, and for how long. There is no time limit except your own. The
    /// node and its other services are ready meanwhile. An error or a panic counts as a failure of
    /// the service, which is restarted with backoff, or by a [restart policy](Self::restart) of its own.
    ///
    /// A restarted service warms up again, and leaves the directory unless that is brief. Calls in its
    /// queue, and calls that arrive on open channels, wait for the warm-up until their deadline.
    ///
    /// # Cancel safety
    /// The future is dropped when the service stops.
    #[must_use]
    pub fn ready_when<F, E>(mut self, warm_up: impl Fn(WarmUp) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        self.warm_up = Some(Hook::new(warm_up));
        self
    }

    /// Runs a job on the state when the service has started, before it takes calls: for example
    /// one that loads what an earlier run has saved. It runs again after each restart, and after the
    /// [warm-up](Self::ready_when), if there is one. Until then the service is not in the
    /// directory. An error or a panic counts as a failure of the service.
    ///
    /// A job runs alone, like a `&mut self` call. It is an `async fn` of the service, which needs
    /// no place in the contract, or an async closure with the types of its parameters.
    ///
    /// ```
    /// # use qmesh::prelude::*;
    /// # use std::{io, time::Duration};
    /// #[qmesh::service(name = "docs.Notes")]
    /// trait Notes {
    ///     async fn add(&mut self, line: String);
    /// }
    ///
    /// #[derive(Default)]
    /// struct Pad(Vec<String>);
    ///
    /// impl Notes for Pad {
    ///     async fn add(&mut self, line: String) {
    ///         self.0.push(line);
    ///     }
    /// }
    ///
    /// impl Pad {
    ///     async fn load(&mut self, _cx: &Context) -> io::Result<()> {
    ///         self.0 = tokio::fs::read_to_string("notes").await?.lines().map(str::to_owned).collect();
    ///         Ok(())
    ///     }
    ///
    ///     async fn save(&mut self, _cx: &Context) -> io::Result<()> {
    ///         tokio::fs::write("notes", self.0.join("\n")).await
    ///     }
    /// }
    ///
    /// let server = NotesServer::new(Pad::default)
    ///     .started(Pad::load)
    ///     .every(Duration::from_secs(60), Pad::save)
    ///     .stopping(Pad::save);
    /// ```
    #[must_use]
    pub fn started(mut self, job: impl for<'a> Job<'a, S> + 'static) -> Self {
        self.lifecycle.started = Some(NamedJob::new(job));
        self
    }

    /// Runs a job on the state again and again, as [`started`](Self::started) runs one: first
    /// `period` after the start, and then `period` after it has ended. Several jobs may have
    /// periods of their own. If a job fails, [`MeshEvent::JobFailed`](crate::MeshEvent::JobFailed)
    /// reports it, and the service keeps its state. A panic restarts the service. With a period of
    /// zero, the node does not start.
    #[must_use]
    pub fn every(mut self, period: Duration, job: impl for<'a> Job<'a, S> + 'static) -> Self {
        self.lifecycle.intervals.push((period, NamedJob::new(job)));
        self
    }

    /// Runs a job on the state when the node [shuts down](crate::Node::shutdown), after the last
    /// call: for example one that saves the state. The node waits for it until its
    /// [`drain_timeout`](crate::Config::drain_timeout) has passed, and for two seconds at least.
    ///
    /// It does not run if the node is dropped or killed, nor when the service restarts after a
    /// panic. To lose little then, save at intervals, too.
    #[must_use]
    pub fn stopping(mut self, job: impl for<'a> Job<'a, S> + 'static) -> Self {
        self.lifecycle.stopping = Some(NamedJob::new(job));
        self
    }

    /// Adds a policy that decides who may call what, by caller, service and method (default: every
    /// member of the mesh may call everything). If there are several policies, here and in
    /// [`NodeBuilder::authorize`](crate::NodeBuilder::authorize), all of them must allow the call.
    /// A policy that panics denies.
    ///
    /// The policy is asked for each method when a caller opens a channel to the service, and for
    /// calls of this node itself when the service starts. So a call costs no further question. A
    /// policy that has changed its mind is asked again by
    /// [`Node::reauthorize`](crate::Node::reauthorize). If a node calls for a command line, the policy is asked
    /// about both, so that a command line cannot use the rights of a node.
    ///
    /// A refused call is *not executed*, has the reason [`Refused`](crate::Reason::Refused), and is
    /// not retried. The caller learns its own identity and the method that it may not call.
    /// [`Counts::refused_calls`](crate::Counts::refused_calls) counts refused calls, and the log
    /// names one refused caller per second.
    #[must_use]
    pub fn authorize(
        mut self,
        policy: impl Fn(&Caller, &str, &str) -> Decision + Send + Sync + 'static,
    ) -> Self {
        self.policies.push(Arc::new(policy));
        self
    }

    /// As [`authorize`](Self::authorize), with [`Rules`] as the policy: calls that no rule allows
    /// are denied.
    #[must_use]
    pub fn authorize_by(self, rules: Rules) -> Self {
        self.authorize(move |caller, service, method| rules.decide(caller, service, method))
    }

    /// Adds a service that [`NodeBuilder::serve`](crate::NodeBuilder::serve) starts after this one. So a library can
    /// offer a further contract, and the programs that serve it need not change.
    ///
    /// The companion is an actor of its own, and takes calls only while this service does. The
    /// [policies](Self::authorize) of this service stand in front of the companion too, and are asked with the
    /// companion's name. A [callback](crate::Node::callback) has no companions.
    #[must_use]
    pub fn companion<D: Serve<T>, T: Send + 'static>(mut self, server: Server<D, T>) -> Self {
        self.companions.push(Box::new(server));
        self
    }

    /// Puts a `tower` layer in front of the service, for example a concurrency limit, a log, or a
    /// fault for a test. The first of several layers is the outermost one, as in a
    /// `tower::ServiceBuilder`, whose `into_inner` combines many layers into one. All callers share
    /// the layer, and it outlives restarts of the service.
    ///
    /// - All kinds of calls pass the layer, from this node and from others. Each call is authorised
    ///   before and has its place in the [`queue`](Self::queue), whose size so also limits the
    ///   calls in the layers. [`Request::caller`](crate::Request::caller) names the caller.
    /// - Calls reach the layers in the order in which they were admitted. If the layers forward
    ///   them at once, they begin in that order.
    /// - A call that the layers drop, fail, or hold until its deadline is *not executed*, and will
    ///   not be later.
    /// - If a layer fails after it has forwarded the call, the outcome is *unknown*, unless the
    ///   layer returns the [`Failure`](crate::Failure) from below. The outcome is also *unknown* if
    ///   a layer still holds the answer when the deadline passes.
    /// - Dropping the future of the `tower` service below cancels the call.
    /// - If a layer panics, its call gets no answer.
    /// - A one-way send is answered once it is queued, a call with streams once the handler has
    ///   returned.
    ///
    /// ```
    /// use qmesh::{Outcome, Reason, prelude::*};
    /// use std::time::Duration;
    /// use tower::timeout::TimeoutLayer;
    ///
    /// #[qmesh::service(name = "docs.Oracle")]
    /// trait Oracle {
    ///     async fn ask(&self) -> String;
    /// }
    ///
    /// struct Silent;
    ///
    /// impl Oracle for Silent {
    ///     async fn ask(&self) -> String {
    ///         std::future::pending().await
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let server = OracleServer::new(|| Silent).layer(TimeoutLayer::new(Duration::from_millis(10)));
    /// let failure = OracleClient::local(server).await?.ask().await.unwrap_err();
    /// assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::DeadlineExceeded));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn layer(mut self, layer: impl CallLayer) -> Self {
        self.layers = Some(Layers::with(self.layers.as_ref(), LayerSide::Service, layer));
        self
    }
}

// === impl Server ===

impl<C: Serve<S>, S: Send + 'static> AnyServer for Server<C, S> {
    fn check(&self) -> Result<(), ServiceStartError> {
        if let Some(wrong) = wrong_name(&self.name) {
            return Err(ServiceStartError::WrongName(wrong));
        }
        let restless = self.lifecycle.intervals.iter().find(|(period, _)| period.is_zero());
        restless.map_or(Ok(()), |(_, job)| Err(ServiceStartError::NoPeriod(job.name)))
    }

    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn contract(&self) -> &'static str {
        C::NAME
    }

    fn record(&self) -> ServiceRecord {
        ServiceRecord {
            name: self.name.to_string(),
            version: self.version.clone(),
            weight: self.weight,
            fingerprint: fingerprint(self.methods()),
        }
    }

    fn restart(&self) -> RestartPolicy {
        self.restart.unwrap_or(RestartPolicy::UNLIMITED)
    }

    fn unlist(&mut self, id: CallbackId) {
        self.callback = Some(id);
    }

    fn take_companions(&mut self) -> Vec<Box<dyn AnyServer>> {
        let mut companions = std::mem::take(&mut self.companions);
        for companion in &mut companions {
            companion.accompany(&self.name, &self.policies);
        }
        companions
    }

    fn accompany(&mut self, main: &Arc<str>, policies: &[Policy]) {
        self.main = Some(Arc::clone(main));
        self.policies.extend_from_slice(policies);
    }

    fn main(&self) -> Option<Arc<str>> {
        self.main.clone()
    }

    fn start(self: Box<Self>, host: Arc<dyn Host>) -> SpawnableService {
        (self.spawnable)(*self, host)
    }
}

/// What a service has on its node, with entities and without.
struct Installed<C: Contract> {
    inbox: Arc<Inbox<C>>,
    core: Arc<ServiceCore>,
    endpoint: LocalEndpoint<C>,
    place: Executor,
}

impl<C: Serve<S>, S: Send + 'static> Server<C, S> {
    fn install(&mut self, host: Arc<dyn Host>, has_entities: bool) -> Installed<C> {
        let name = Arc::clone(&self.name);
        let slots = if has_entities { entities::CALLS_MAX } else { self.queue };
        let inbox = Arc::new(Inbox::<C>::new(Arc::clone(&name), slots, Arc::clone(host.events())));
        let caller = host.as_caller();
        let shard = self.on_shard.then(|| host.shards().of(name.as_bytes()));
        let place = shard.unwrap_or_default();
        let is_ready = !has_entities && self.warm_up.is_none() && self.lifecycle.started.is_none();
        let sink = host.telemetry().clone();
        let metrics = sink.side(&name, self.methods(), false);
        let (service, node) = (Arc::clone(&name), host.name().to_owned());
        let core = Arc::new(ServiceCore {
            name,
            callback: self.callback,
            guard: Policies::new([host.policies(), &self.policies].concat()),
            described: self.described.clone(),
            host,
            refusal_log: RateLimit::new(1, TELL_EVERY),
            telemetry: ServiceTelemetry { service, node, sink, metrics },
            ready: AtomicBool::new(is_ready),
            blocking_call: Mutex::default(),
            calls: Tasks::default(),
            tasks: Tasks::default(),
            actor: Mutex::default(),
            has_last_job: has_entities || self.lifecycle.stopping.is_some(),
            job_log: Arc::new(RateLimit::new(JOB_EVENTS, TELL_EVERY)),
            keys: OnceLock::new(),
            life: None,
            changes: Arc::default(),
        });
        if *core.name != *C::NAME
            && let Some(watch) = core.telemetry.sink.watch()
        {
            watch.name_service(core.address(), Arc::clone(&core.name));
        }
        let (layers, codecs) = (self.layers.take(), self.codecs.clone());
        let endpoint = LocalEndpoint::new(Arc::clone(&inbox), Arc::clone(&core), layers, caller, codecs);
        Installed { inbox, core, endpoint, place }
    }

    fn into_keeper(mut self, host: Arc<dyn Host>) -> SpawnableService {
        let Installed { inbox, core, endpoint, place } = self.install(host, true);
        let Self { factory, warm_up, lifecycle, queue, restart, .. } = self;
        let EntityLimits { idle_timeout, entities_max } = self.entities;
        let settings = EntitySettings { queue, restart, idle_timeout, entities_max };
        let (making, lives) = (Arc::new(Making { factory, lifecycle }), Arc::<Activations>::default());
        let endpoint = Arc::new(endpoint.with_entities(Arc::clone(&lives)));
        let parts = Arc::new(ManagerParts { core, inbox, making, settings, warm_up, lives });
        let spawn = looper(place, move || entities::keep(Arc::clone(&parts)));
        SpawnableService { endpoint, spawn }
    }

    fn into_actor(mut self, host: Arc<dyn Host>) -> SpawnableService {
        let Installed { inbox, core, endpoint, place } = self.install(host, false);
        let Self { factory, warm_up, lifecycle, restart, .. } = self;
        let spawn = move |supervisor: ActorCell| {
            let arguments = ServiceArguments {
                inbox: Arc::clone(&inbox),
                core: Arc::clone(&core),
                factory: Arc::clone(&factory),
                warm_up: warm_up.clone(),
                lifecycle: lifecycle.clone(),
                restarts_on_demand: restart.is_none(),
            };
            let spawned = Actor::spawn_linked(None, ServiceActor::<C, S>::new(), arguments, supervisor);
            let spawned = place.within(spawned);
            let spawned: BoxFuture<'static, _> = Box::pin(async { Ok(spawned.await?.0.get_cell()) });
            spawned
        };
        SpawnableService { endpoint: Arc::new(endpoint), spawn: Box::new(spawn) }
    }
}

/// A number that changes when a method is added, removed or altered (XXH3, 64 bits, over the sorted
/// signatures).
fn fingerprint(methods: &[Method]) -> u64 {
    let mut signatures: Vec<String> = methods.iter().map(ToString::to_string).collect();
    signatures.sort_unstable();
    xxhash_rust::xxh3::xxh3_64(signatures.join("\n").as_bytes())
}

impl<C, S> fmt::Debug for Server<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("name", &self.name)
            .field("queue", &self.queue)
            .field("restart", &self.restart)
            .finish_non_exhaustive()
    }
}
