//! An in-memory network of many nodes, with latency and partitions.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_discovery::{
    Announcement, Carrier, Config, GopherMap, GossipStopped, NodeRecord, NodeState, ServiceRecord,
};
use qmesh_test_support::wait;
use qmesh_transport::{Address, Authority, Identity, NodeId};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, sleep_until},
};
use xxhash_rust::xxh3::xxh3_64;

/// How long a message takes.
const DELAY: Duration = Duration::from_millis(1);

/// How often a condition is checked. This is the resolution of all measured times.
const STEP: Duration = Duration::from_millis(10);

/// A simulated mesh: its nodes, and the network between them.
pub(crate) struct Mesh {
    pub(crate) config: Config,
    identity: Identity,
    links: Arc<Links>,
    nodes: BTreeMap<NodeId, Node>,
    tasks: JoinSet<()>,
}

struct Node {
    /// The node's membership handle.
    map: GopherMap,
    /// The task that restarts the node's gossip after a failure.
    supervisor: AbortHandle,
}

/// The network: messages in flight, and which nodes can reach each other.
#[derive(Default)]
struct Links {
    /// The messages in flight: arrival time, sender, recipient and content.
    queue: Mutex<VecDeque<(Instant, NodeId, NodeId, Bytes)>>,
    /// Wakes the delivery task when a message is queued.
    queued: Notify,
    /// The membership handle of each running node.
    running: Mutex<BTreeMap<NodeId, GopherMap>>,
    /// The nodes on one side of a partition.
    isolated: Mutex<BTreeSet<NodeId>>,
    /// Maps each node that has only one session to the peer of that session, its gateway.
    gateways: Mutex<BTreeMap<NodeId, NodeId>>,
    /// One in this many messages is lost; none if it is 0.
    loss_one_in: AtomicU64,
    /// Extra latency of each message, in milliseconds.
    extra_latency_ms: AtomicU64,
    /// How many messages were sent so far, including lost ones.
    sent: AtomicU64,
}

struct NodeCarrier {
    from: NodeId,
    links: Arc<Links>,
}

impl Carrier for NodeCarrier {
    fn send(&self, to: NodeId, message: Bytes) {
        if self.links.drops_next_message() {
            return;
        }
        let delay = DELAY + Duration::from_millis(self.links.extra_latency_ms.load(Relaxed));
        self.links.queue.lock().push_back((Instant::now() + delay, self.from, to, message));
        self.links.queued.notify_one();
    }
}

impl Links {
    /// Whether the next message is lost. Losses are pseudo-random.
    fn drops_next_message(&self) -> bool {
        let number = self.sent.fetch_add(1, Relaxed);
        let (loss_one_in, hash) = (self.loss_one_in.load(Relaxed), xxh3_64(&number.to_be_bytes()));
        loss_one_in > 0 && hash.is_multiple_of(loss_one_in)
    }

    async fn deliver(self: Arc<Self>) {
        loop {
            let next = self.queue.lock().pop_front();
            let Some((at, from, to, message)) = next else {
                self.queued.notified().await;
                continue;
            };
            sleep_until(at).await;
            let running = self.running.lock();
            // Drop the message if its sender was killed or is unreachable, since no session exists to deliver
            // it.
            if let Some(map) =
                running.get(&to).filter(|_| running.contains_key(&from) && self.is_linked(from, to))
            {
                map.received(from, message);
            }
        }
    }

    fn is_linked(&self, from: NodeId, to: NodeId) -> bool {
        let (isolated, gateways) = (self.isolated.lock(), self.gateways.lock());
        let reaches = |one, other| gateways.get(one).is_none_or(|gateway| gateway == other);
        isolated.contains(&from) == isolated.contains(&to) && reaches(&from, &to) && reaches(&to, &from)
    }
}

impl Mesh {
    pub(crate) fn with(config: Config) -> Self {
        let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
        let links = Arc::new(Links::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&links).deliver());
        Self { config, identity, links, nodes: BTreeMap::new(), tasks }
    }

    /// Creates a mesh of `count` nodes that have joined through the first node and know each other.
    pub(crate) async fn of(count: usize) -> (Self, Vec<NodeId>) {
        Self::with(Config::local()).start_nodes(count).await
    }

    pub(crate) async fn with_config_and_nodes(config: Config, count: usize) -> (Self, Vec<NodeId>) {
        Self::with(config).start_nodes(count).await
    }

    async fn start_nodes(self, count: usize) -> (Self, Vec<NodeId>) {
        let mut mesh = self;
        let mut ids = Vec::new();
        for number in 0..count {
            // Stagger the starts of the nodes.
            sleep(Duration::from_millis(37)).await;
            ids.push(mesh.start(&format!("node-{number}"), 1).await);
            mesh.greet(ids[number], ids[0]);
        }
        mesh.until("all nodes see each other", Duration::from_secs(10), |mesh| mesh.all_see_exactly(&ids))
            .await;
        (mesh, ids)
    }

    pub(crate) async fn start(&mut self, name: &str, incarnation: u64) -> NodeId {
        let credentials = self.identity.credentials(name).unwrap();
        let id = credentials.id();
        let carrier = Arc::new(NodeCarrier { from: id, links: Arc::clone(&self.links) });
        let announcement = announcement(name);
        let map = GopherMap::start(self.config.clone(), credentials, incarnation, announcement, carrier)
            .await
            .unwrap();
        self.links.running.lock().insert(id, map.clone());
        let supervisor = self.tasks.spawn(supervise(map.clone()));
        self.nodes.insert(id, Node { map, supervisor });
        id
    }

    /// Starts a node that has a session with `gateway` only, so that it learns about all other nodes from
    /// `gateway`.
    pub(crate) async fn start_behind(&mut self, gateway: NodeId, name: &str) -> NodeId {
        let id = self.identity.credentials(name).unwrap().id();
        self.links.gateways.lock().insert(id, gateway);
        self.start(name, 1).await;
        self.greet(id, gateway);
        id
    }

    /// Opens a session between two nodes.
    pub(crate) fn greet(&self, from: NodeId, to: NodeId) {
        if from != to {
            self.map(from).greet(to);
            self.map(to).greet(from);
        }
    }

    /// Kills a node without informing the others.
    pub(crate) fn kill(&mut self, id: NodeId) {
        let node = self.nodes.remove(&id).unwrap();
        node.supervisor.abort();
        self.links.running.lock().remove(&id);
    }

    /// Partitions these nodes from all others, replacing any previous partition.
    pub(crate) fn isolate(&self, ids: &[NodeId]) {
        *self.links.isolated.lock() = ids.iter().copied().collect();
    }

    /// Drops one in every `messages` messages from now on.
    pub(crate) fn drop_one_in(&self, messages: u64) {
        self.links.loss_one_in.store(messages, Relaxed);
    }

    /// Delays every message by this many milliseconds from now on.
    pub(crate) fn add_latency_ms(&self, millis: u64) {
        self.links.extra_latency_ms.store(millis, Relaxed);
    }

    /// The membership handle of a running node.
    pub(crate) fn map(&self, id: NodeId) -> &GopherMap {
        &self.nodes[&id].map
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The record of `id` that `viewer` has.
    pub(crate) fn view(&self, viewer: NodeId, id: NodeId) -> Option<Arc<NodeRecord>> {
        self.map(viewer).directory().snapshot().node(id).cloned()
    }

    /// Whether every running node sees exactly `ids`.
    pub(crate) fn all_see_exactly(&self, ids: &[NodeId]) -> bool {
        let expected: BTreeSet<_> = ids.iter().copied().collect();
        self.ids().into_iter().all(|viewer| self.sees(viewer, &expected))
    }

    pub(crate) fn sees(&self, viewer: NodeId, expected: &BTreeSet<NodeId>) -> bool {
        self.map(viewer).directory().snapshot().nodes().map(|record| record.id).eq(expected.iter().copied())
    }

    /// Advances time until a condition is true, and returns how long it took.
    pub(crate) async fn until(
        &self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Duration {
        let started_at = Instant::now();
        wait::poll(limit, STEP, what, || ready(condition(self))).await;
        started_at.elapsed()
    }

    /// Advances time, and asserts that a condition stays true.
    pub(crate) async fn throughout(&self, what: &str, time: Duration, condition: impl Fn(&Self) -> bool) {
        let started_at = Instant::now();
        while started_at.elapsed() < time {
            assert!(condition(self), "{what}: became false after {:?}", started_at.elapsed());
            sleep(STEP).await;
        }
    }
}

/// Restarts gossip unless it stopped gracefully, as the runtime's supervisor does.
async fn supervise(map: GopherMap) {
    while map.stopped().await != GossipStopped::InOrder {
        map.restart().await.unwrap();
    }
}

pub(crate) fn announcement(name: &str) -> Announcement {
    Announcement {
        state: NodeState::Ready,
        addresses: vec![Address::memory(name)],
        zone: None,
        services: vec![service("chat.Chat")],
        is_stalled: false,
        unready: Vec::new(),
    }
}

pub(crate) fn service(name: &str) -> ServiceRecord {
    ServiceRecord { name: name.to_owned(), version: "1.0.0".to_owned(), weight: 1, fingerprint: 7 }
}
