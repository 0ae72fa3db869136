//! A mesh for one way: `a` and `b` run version 1 of a service, `c` runs version 2, and `front` has the listeners.

use std::{any::Any, cell::Cell, collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, future, stream};
use parking_lot::Mutex;
use qmesh::{
    Authority, MemoryNetwork, Metadata, NodeBuilder, Reason,
    layer::{CallLayer, Next, Request},
    outside::PortCertificate,
    policy::{Change, Policy},
    prelude::*,
    testing::MemoryStore,
};
use qmesh_gateway::{Callers, Gateway, PortAddress};
use qmesh_host::{Claim, Port};
use qmesh_http::{Body, Proxy};
use qmesh_replicas::ReplicaService;
use qmesh_services::{
    mailbox::MailboxService,
    nats::NatsListener,
    qight::QightListener,
    store::Embedded,
    topics::Topics,
    tunnel::{ConnectError, Connections, Forwarder, Forwarding, Origin, Tunnel, TunnelServer},
};
use qmesh_test_support::{process::STEP_TIMEOUT, wait};
use tokio::time::sleep;
use tower::{Service as _, layer::layer_fn, service_fn};

use super::ways::{self, Way};
use crate::host::Host;

pub(super) const SERVICE: &str = "t.Target";
/// A durable service with the same methods.
pub(super) const DURABLE: &str = "t.Durable";
pub(super) const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
pub(super) const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[qmesh::service(name = "t.Target")]
pub(crate) trait Target {
    #[idempotent]
    async fn run(&self, cx: &Context) -> bool;
    #[oneway]
    async fn note(&self, cx: &Context);
    async fn follow(&self, cx: &Context) -> Receiver<bool>;
}

#[qmesh::service(name = "t.Durable")]
trait Durable {
    async fn run(&mut self, cx: &Context) -> bool;
    #[oneway]
    async fn note(&mut self, cx: &Context);
    async fn follow(&self, cx: &Context) -> Receiver<bool>;
}

#[qmesh::service(name = "t.Outbox")]
pub(crate) trait Outbox {
    async fn defer(&mut self, cx: &Context, setting: Setting);
}

/// The one option of a call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Setting {
    None,
    Timeout(Duration),
    Retries(u32),
    /// The call goes to a service that does not exist.
    FailFast,
    Metadata(String),
    /// The call goes to the durable service.
    IdempotencyKey(String),
    Traceparent,
    Idle(Duration),
    Key(String),
    At(String),
    Version(String),
    /// A layer that sets the metadata.
    Layer,
    /// A codec that the service lacks.
    Codec,
}

/// Why a call did not succeed.
#[derive(Debug, PartialEq)]
pub(super) enum Stop {
    /// The way cannot express the setting.
    NoMeans,
    Failed(String),
}

/// A call as its handler saw it.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) node: String,
    pub(super) remaining: Option<Duration>,
    pub(super) metadata: Metadata,
    pub(super) key: String,
    pub(super) trace: Option<String>,
}

/// What the instances have seen, and how they behave next.
#[derive(Default)]
pub(super) struct Script {
    pub(super) seen: Vec<Seen>,
    /// The number of attempts to reject as *not executed*.
    pub(super) rejections: usize,
    pub(super) rejected_at: Vec<&'static str>,
    /// How long the next reply takes.
    pub(super) pause: Duration,
    pub(super) streams_stall: bool,
}

type Shared = Arc<Mutex<Script>>;

#[derive(Default, Serialize, Deserialize, Describe)]
struct Handler(bool);

pub(super) struct Scene {
    pub(super) way: &'static Way,
    pub(super) host: Host,
    /// `front`, `a`, `b` and `c`.
    pub(super) nodes: Vec<Node>,
    pub(super) script: Shared,
    pub(super) pinned: TargetClient,
    /// Counts the calls of a series.
    pub(super) turn: Cell<usize>,
    /// HTTP, qtalk and GopherPipe.
    pub(super) gateway: Vec<PortAddress>,
    pub(super) nats: SocketAddr,
    pub(super) qight: SocketAddr,
    pub(super) tunnel: Forwarder,
    pub(super) http_proxy: SocketAddr,
    pub(super) http_client: qmesh_http::Client,
    /// How a worker attaches to `front`.
    pub(super) workers: serde_json::Value,
    authority: Authority,
    _ports: Box<dyn Any>,
}

impl Setting {
    pub(super) const fn service(&self) -> &'static str {
        match self {
            Self::FailFast => "t.Absent",
            Self::IdempotencyKey(_) => DURABLE,
            _ => SERVICE,
        }
    }

    /// The setting as a metadata entry, if it is one.
    pub(super) fn entry(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Metadata(value) => Some(("tenant", value)),
            Self::IdempotencyKey(key) => Some(("idempotency-key", key)),
            Self::Version(version) => Some(("qmesh-version", version)),
            _ => None,
        }
    }
}

impl<E: std::error::Error> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Scene {
    pub(super) async fn start(way: &'static Way) -> Self {
        let (host, script, topics) = (Host::new(), Shared::default(), Topics::new());
        let authority =
            Authority::open(&Identity::dev(host.path().join(".qmesh")).unwrap().authority_dir().unwrap())
                .unwrap();
        // Over real sockets, a busy host would make some instances seem far.
        let (network, caller) = (MemoryNetwork::new(1), if way.is_local { "a" } else { "front" });
        let builder = |name| {
            let node = Node::builder(name).identity(Identity::issued_by(&authority)).memory(&network);
            if name == caller { node.listen("quic://127.0.0.1:0".parse().unwrap()) } else { node }
        };
        let outbox = OutboxServer::per_key(|_| Handler(false)).durable(MemoryStore::new());
        let mut front = builder("front").serve(topics.server()).serve(outbox);
        if way.stands_for.is_some() {
            let mailboxes = MailboxService::new(Embedded::file(host.path().join("mail")));
            front = ReplicaService::new(MemoryStore::new()).serve(front).serve(mailboxes.server());
        }
        let mut nodes = vec![Box::pin(front.start()).await.unwrap()];
        for name in ["a", "b", "c"] {
            let node = instance(builder(name).seed("memory://front".parse().unwrap()), name, way, &script);
            nodes.push(Box::pin(node.start()).await.unwrap());
        }
        let knows_all = |node: &Node| {
            let known = node.directory().snapshot();
            known.endpoints(SERVICE).len() == 3 && known.endpoints(DURABLE).len() == 1
        };
        wait::within(STEP_TIMEOUT, "the mesh forms", || nodes.iter().all(knows_all)).await;

        let (front, socket) = (&nodes[0], SocketAddr::from(([127, 0, 0, 1], 0)));
        let callers = || Callers::new().without_proof("anonymous").unwrap();
        let addresses = [
            PortAddress::Http(socket),
            PortAddress::Qtalk("tcp://127.0.0.1:0?codec=json".parse().unwrap()),
            PortAddress::GopherPipe { socket, peer_name: None },
        ];
        let gateway = Gateway::new(Callers::new()).trust_loopback().publish_http(SERVICE, "/published");
        let gateway = Box::pin(gateway.open(front, addresses)).await.unwrap();
        let nats = NatsListener::new(callers()).listen(front, &topics, socket).await.unwrap();
        let qight = QightListener::new(callers(), PortCertificate::throwaway().unwrap())
            .listen(front, socket)
            .unwrap();
        let (workers, worker_host) = host_workers(front, &host, &topics);
        Self {
            workers,
            pinned: front.client::<TargetClient>().pinned(),
            tunnel: Forwarding::to(SERVICE)
                .listen(front, &"tcp://127.0.0.1:0".parse().unwrap())
                .await
                .unwrap(),
            http_proxy: Proxy::new(front).to(SERVICE).listen(socket).await.unwrap(),
            http_client: qmesh_http::Client::new(front, SERVICE),
            turn: Cell::new(0),
            gateway: gateway.addresses().to_vec(),
            nats: nats.address(),
            qight: qight.address(),
            _ports: Box::new((gateway, nats, qight, worker_host)),
            way,
            host,
            nodes,
            script,
            authority,
        }
    }

    /// The node that makes the calls.
    pub(super) fn caller(&self) -> &Node {
        &self.nodes[usize::from(self.way.is_local)]
    }

    /// Applies a policy, and waits until all nodes obey it.
    pub(super) async fn apply(&self, file: &str) {
        self.change(Change::Apply(Policy::parse(file).unwrap())).await;
    }

    /// Applies these keys of the service, and any tables that follow them. Unless they are named, retries and
    /// ejection are off, so that each call runs once and leaves no state.
    pub(super) async fn set(&self, keys: &str) {
        let defaults = [("retries", "0"), ("ejection", "{ enabled = false }")];
        let unnamed = defaults.iter().filter(|(key, _)| !keys.lines().any(|line| line.starts_with(key)));
        let lines: Vec<_> = unnamed.map(|(key, value)| format!("{key} = {value}")).collect();
        self.apply(&format!("[service.\"{SERVICE}\"]\n{}\n{keys}", lines.join("\n"))).await;
    }

    pub(super) async fn change(&self, change: Change) {
        let front = &self.nodes[0];
        front.change_policy(&self.authority, &change).await.unwrap();
        let has_spread =
            || async { Box::pin(front.policy_status()).await.in_force.len() == self.nodes.len() };
        wait::poll(STEP_TIMEOUT, Duration::from_millis(5), "the policy spreads", has_spread).await;
    }

    /// Makes a call, and returns what its caller learns.
    pub(super) async fn drive(&self, setting: Setting) -> Result<(), Stop> {
        self.turn.set(self.turn.get() + 1);
        tokio::time::timeout(STEP_TIMEOUT, (self.way.drive)(self, setting)).await?
    }

    /// Makes a call, and waits for its handler.
    pub(super) async fn call(&self, setting: Setting) -> Result<Seen, Stop> {
        self.script.lock().seen.clear();
        self.script.lock().rejected_at.clear();
        self.drive(setting).await?;
        self.until(|script| !script.seen.is_empty() || !script.rejected_at.is_empty()).await?;
        self.script.lock().seen.first().cloned().ok_or_else(|| Stop::Failed("rejected".to_owned()))
    }

    pub(super) async fn until(&self, holds: impl Fn(&Script) -> bool) -> Result<(), Stop> {
        let waiting = async {
            while !holds(&self.script.lock()) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        Ok(tokio::time::timeout(STEP_TIMEOUT, waiting).await?)
    }

    /// Makes a series of calls, and counts those that reach `node`.
    pub(super) async fn count_at(&self, node: &str, calls: usize, setting: Setting) -> Result<usize, Stop> {
        self.turn.set(0);
        let mut count = 0;
        for _ in 0..calls {
            count += usize::from(self.call(setting.clone()).await?.node == node);
        }
        Ok(count)
    }

    /// The number of events of this kind in the mesh.
    pub(super) fn events(&self, kind: &str) -> usize {
        let of_node = |node: &Node| {
            let mut events = node.events();
            std::iter::from_fn(|| events.next().now_or_never().flatten())
                .filter(|it| it.event.kind() == kind)
                .count()
        };
        self.nodes.iter().map(of_node).sum()
    }

    /// Runs `qmesh` against the calling node. Returns its output, or its error.
    pub(super) async fn command(&self, args: &[&str]) -> Result<String, Stop> {
        let address = self
            .caller()
            .addresses()
            .iter()
            .map(ToString::to_string)
            .find(|it| it.starts_with("quic"))
            .unwrap();
        let run = self.host.run(&[args, &["--node", &address, "-o", "json"]].concat()).await;
        if run.code == 0 { Ok(run.stdout) } else { Err(Stop::Failed(run.stdout + &run.stderr)) }
    }

    /// Runs `qmesh policy check` on these keys of the service.
    pub(super) async fn check(&self, keys: &str) -> Result<String, Stop> {
        std::fs::write(self.host.path().join("policy.toml"), format!("[service.\"{SERVICE}\"]\n{keys}"))?;
        self.command(&["policy", "check", "policy.toml"]).await
    }
}

fn host_workers(node: &Node, host: &Host, topics: &Topics) -> (serde_json::Value, qmesh_host::Host) {
    let Claim::Vacant(port) = Port::claim(&host.path().join("workers"), true, "").unwrap() else {
        unreachable!()
    };
    (serde_json::json!(port.endpoint()), qmesh_host::Host::start(node, port, topics.clone()).unwrap())
}

fn instance(mut node: NodeBuilder, name: &'static str, way: &Way, script: &Shared) -> NodeBuilder {
    let (version, layer) = (if name == "c" { "2" } else { "1" }, rejecting(name, Arc::clone(script)));
    if name == "a" {
        node = node.serve(
            DurableServer::singleton(Handler::default)
                .durable(MemoryStore::new())
                .dependency(Arc::clone(script)),
        );
    }
    if matches!(way.method, "get" | "post") {
        let script = Arc::clone(script);
        let app = service_fn(move |request| respond(name, Arc::clone(&script), request));
        node.serve(qmesh_http::server(SERVICE, app).unwrap().version(version).layer(layer))
    } else if way.method == "connect" {
        node.serve(
            TunnelServer::new(Handler::default)
                .named(SERVICE)
                .version(version)
                .layer(layer)
                .dependency(Arc::clone(script)),
        )
    } else {
        node.serve(
            TargetServer::new(Handler::default).version(version).layer(layer).dependency(Arc::clone(script)),
        )
    }
}

fn rejecting(node: &'static str, script: Shared) -> impl CallLayer {
    layer_fn(move |mut next: Next| {
        let script = Arc::clone(&script);
        service_fn(move |request: Request| {
            let mut script = script.lock();
            if script.rejections == 0 {
                return next.call(request).boxed();
            }
            script.rejections -= 1;
            script.rejected_at.push(node);
            future::err(Failure::new(Outcome::NotExecuted, Reason::Overloaded, "rejected")).boxed()
        })
    })
}

async fn record(cx: &Context) -> bool {
    let (node, key, metadata) = (cx.node().to_owned(), cx.key().to_owned(), cx.metadata().clone());
    let seen = Seen { node, key, metadata, remaining: cx.remaining(), trace: cx.trace_id() };
    play(cx.dependency::<Shared>(), seen).await;
    true
}

/// Records what an HTTP server learns from the headers.
async fn respond(
    node: &str,
    script: Shared,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Failure> {
    let headers: BTreeMap<_, _> = request
        .headers()
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
        .collect();
    request.into_body().bytes(1 << 20).await?;
    let seen = Seen {
        node: node.to_owned(),
        remaining: headers.get("qmesh-timeout-ms").map(|time| Duration::from_millis(time.parse().unwrap())),
        key: headers.get("qmesh-key").cloned().unwrap_or_default(),
        trace: headers.get("traceparent").and_then(|parent| parent.split('-').nth(1)).map(str::to_owned),
        metadata: headers.into(),
    };
    play(&script, seen).await;
    Ok(http::Response::default())
}

async fn play(script: &Shared, seen: Seen) {
    script.lock().seen.push(seen);
    let pause = std::mem::take(&mut script.lock().pause);
    if !pause.is_zero() {
        sleep(pause).await;
    }
}

impl Target for Handler {
    async fn run(&self, cx: &Context) -> bool {
        record(cx).await
    }

    async fn note(&self, cx: &Context) {
        record(cx).await;
    }

    async fn follow(&self, cx: &Context) -> Receiver<bool> {
        record(cx).await;
        let stalls = cx.dependency::<Shared>().lock().streams_stall;
        if stalls { Receiver::from_stream(stream::pending()) } else { Receiver::of([true]) }
    }
}

impl Durable for Handler {
    async fn run(&mut self, cx: &Context) -> bool {
        record(cx).await
    }

    async fn note(&mut self, cx: &Context) {
        record(cx).await;
    }

    async fn follow(&self, cx: &Context) -> Receiver<bool> {
        Receiver::of([record(cx).await])
    }
}

impl Outbox for Handler {
    async fn defer(&mut self, cx: &Context, setting: Setting) {
        self.0 = true;
        ways::defer(cx, &setting).unwrap();
    }
}

impl Tunnel for Handler {
    async fn connect(
        &self,
        cx: &Context,
        _: Origin,
        mut sent: Receiver<Bytes>,
    ) -> Result<Receiver<Bytes>, ConnectError> {
        record(cx).await;
        cx.spawn(async move { drop(sent.recv().await) });
        Ok(Receiver::of([Bytes::from_static(b"!")]))
    }

    async fn connections(&self) -> Connections {
        unreachable!("no probe lists connections")
    }
}
