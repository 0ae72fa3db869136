//! A mesh in one process: numbered nodes on an in-memory network.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh_transport::{Address, Authority, Identity, MemoryNetwork};
use tokio::time::Instant;

use crate::{
    builder::NodeBuilder,
    client::ServiceClient,
    config::Config,
    handle::Node,
    node::{NodeInner, peers::peer_store::Storage},
    task,
    testing::{Ledger, Log, MeshBuilder, Site},
    time::WallClock,
};

/// The start time of a simulation, in milliseconds since 1970.
const START_MS: i64 = 1_700_000_000_000;

/// A callback that configures a node's builder, for example to add services.
pub(super) type Configure = Arc<dyn Fn(&Site, NodeBuilder) -> NodeBuilder + Send + Sync>;

/// A callback that chooses the address of a node that uses real sockets.
pub(super) type Listen = Arc<dyn Fn(&Site) -> Address + Send + Sync>;

/// A test mesh: nodes in this process on an in-memory network, with fault injection.
///
/// [`shutdown`](Self::shutdown) stops the mesh and checks for leaks. Dropping the mesh kills its nodes
/// immediately.
pub struct Mesh {
    pub(super) seed: u64,
    pub(super) seed_nodes: usize,
    pub(super) network: MemoryNetwork,
    pub(super) log: Log,
    pub(super) ledger: Ledger,
    pub(super) slots: Arc<Mutex<Vec<NodeSlot>>>,
    pub(super) start: Instant,
    /// The number of tasks that were running before the mesh started, for the leak check.
    pub(super) tasks_before: usize,
    /// The task that periodically checks the services' queues.
    pub(super) watcher: Option<task::Owned>,
    pub(super) authority: Authority,
    pub(super) identity: Identity,
    pub(super) config: Config,
    pub(super) listen: Vec<Listen>,
    /// The callback that configures each node's builder.
    pub(super) furnish: Configure,
}

/// The slot for one node, which may or may not be running.
pub(super) struct NodeSlot {
    /// The node's number, name and injected faults.
    pub(super) site: Site,
    /// The node's known peers, which survive a restart.
    peers: Storage,
    pub(super) node: Option<Node>,
    /// A node that is shutting down.
    stopping: Option<Node>,
    /// Held while a node starts in this slot.
    starting: Arc<tokio::sync::Mutex<()>>,
    /// A weak reference to each incarnation so far.
    pub(super) incarnations: Vec<Weak<NodeInner>>,
    clock_offset_ms: Arc<AtomicI64>,
}

impl NodeSlot {
    pub(super) fn new(number: usize) -> Self {
        Self {
            site: Site::new(number),
            peers: Storage::Memory(Arc::default()),
            node: None,
            stopping: None,
            starting: Arc::default(),
            incarnations: Vec::new(),
            clock_offset_ms: Arc::default(),
        }
    }
}

impl Mesh {
    /// Returns a builder for a mesh (default: three nodes, seed 0, [`Config::local`], links without delay).
    pub fn builder() -> MeshBuilder {
        MeshBuilder::new()
    }

    /// Returns the number of nodes, including stopped ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.lock().len()
    }

    /// Returns `true` if the mesh has no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the node with this number.
    ///
    /// # Panics
    /// Panics if the node does not exist or is not running.
    #[must_use]
    pub fn node(&self, number: usize) -> Node {
        self.running(number).unwrap_or_else(|| panic!("node {number} is not running"))
    }

    /// Returns the node with this number, if it is running.
    #[must_use]
    pub fn running(&self, number: usize) -> Option<Node> {
        self.slots.lock().get(number).and_then(|slot| slot.node.clone())
    }

    /// Returns the node with this name (`node-0`, `node-1`, …), if it is running.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<Node> {
        self.slots.lock().iter().find(|slot| slot.site.name() == name).and_then(|slot| slot.node.clone())
    }

    /// Returns all running nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<Node> {
        self.slots.lock().iter().filter_map(|slot| slot.node.clone()).collect()
    }

    /// Creates a client on the node with this number.
    ///
    /// # Panics
    /// See [`node`](Self::node).
    #[must_use]
    pub fn client<T: ServiceClient>(&self, number: usize) -> T {
        self.node(number).client()
    }

    /// Returns the [`Site`] of the node with this number.
    ///
    /// # Panics
    /// Panics if there is no node with that number.
    #[must_use]
    pub fn site(&self, number: usize) -> Site {
        self.slots.lock()[number].site.clone()
    }

    /// The log of the mesh.
    #[must_use]
    pub const fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the mesh's ledger, for callers and handlers to record into.
    #[must_use]
    pub const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the underlying network, for operations that this type does not offer.
    #[must_use]
    pub const fn network(&self) -> &MemoryNetwork {
        &self.network
    }

    /// The mesh's CA, which signs [policies](Node::change_policy) and revocations.
    #[must_use]
    pub const fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Returns the virtual time since the mesh started.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    // --- node lifecycle ---

    /// Kills a node, as if its process had been killed. Does nothing if the node is not running.
    pub fn crash(&self, number: usize) {
        let (name, node) = {
            let mut slots = self.slots.lock();
            let Some(slot) = slots.get_mut(number) else { return };
            let (running, stopping) = (slot.node.take(), slot.stopping.take());
            let Some(node) = running.or(stopping) else { return };
            (slot.site.name().to_owned(), node)
        };
        self.log.note(format!("crash {name}"));
        self.network.crash(&name);
        // Stop the node explicitly, because the test may still hold handles that keep it running.
        node.inner().stop_now();
        node.inner().close_sockets();
    }

    /// Pauses a node, like SIGSTOP: its handlers, jobs, timers and [`Node::spawn`] tasks are frozen while
    /// time passes. Its sessions become unresponsive, and data from peers is queued. Does nothing if the node
    /// is not running.
    ///
    /// Tasks started with `tokio::spawn` keep running, including the tasks of the test and of real
    /// sockets. A call that the test makes through this node's client may not finish until the node resumes.
    pub fn pause(&self, number: usize) {
        let Some(node) = self.running(number) else { return };
        self.log.note(format!("pause {}", node.name()));
        node.inner().process.pause();
        self.network.pause(node.name());
    }

    /// Resumes a [paused](Self::pause) node, like SIGCONT. Does nothing if the node is not paused.
    pub fn resume(&self, number: usize) {
        let Some(node) = self.running(number).filter(|_| self.is_paused(number)) else { return };
        self.log.note(format!("resume {}", node.name()));
        self.network.resume(node.name());
        node.inner().process.resume();
    }

    /// Whether the node with that number is [paused](Self::pause).
    #[must_use]
    pub fn is_paused(&self, number: usize) -> bool {
        self.running(number).is_some_and(|node| node.inner().process.is_paused())
    }

    /// Shuts a node down gracefully. A paused node resumes first.
    ///
    /// # Cancel safety
    /// If cancelled, the node stays partially shut down until it is killed or restarted.
    pub async fn stop(&self, number: usize) {
        self.resume(number);
        let node = {
            let mut slots = self.slots.lock();
            let Some(slot) = slots.get_mut(number) else { return };
            let Some(node) = slot.node.take() else { return };
            slot.stopping = Some(node.clone());
            node
        };
        self.log.note(format!("stop {}", node.name()));
        node.shutdown().await;
        let mut slots = self.slots.lock();
        // Clear the slot only if it still holds this node, which may have been killed and replaced during the
        // shutdown.
        let is_same_node = |stopping: &mut Node| Arc::ptr_eq(stopping.inner(), node.inner());
        drop(slots[number].stopping.take_if(is_same_node));
    }

    /// Starts a new incarnation of a node. If the node is running, it is killed first.
    ///
    /// # Panics
    /// Panics if the node fails to start.
    pub async fn restart(&self, number: usize) {
        let starting = Arc::clone(&self.slots.lock()[number].starting);
        let _one_at_a_time = starting.lock().await;
        self.crash(number);
        let (builder, name) = self.next_incarnation(number);
        // A handle of a node that has stopped keeps its address bound.
        self.network.crash(&name);
        self.log.note(format!("start {name}"));
        let started = task::Process::simulated().run(builder.start()).await;
        let node = started.unwrap_or_else(|error| panic!("{name} failed to start: {error}"));
        let mut slots = self.slots.lock();
        slots[number].incarnations.push(Arc::downgrade(node.inner()));
        slots[number].node = Some(node);
    }

    fn next_incarnation(&self, number: usize) -> (NodeBuilder, String) {
        let slots = self.slots.lock();
        let slot = &slots[number];
        let (site, restarts) = (slot.site.clone(), slot.incarnations.len() as u64);
        let mut builder = Node::builder(site.name()).identity(self.identity.clone());
        builder = builder.config(self.config.clone()).store_peers(slot.peers.clone());
        let seeds: Vec<_> = match self.listen.as_slice() {
            [] => {
                builder = builder.memory(&self.network);
                slots.iter().take(self.seed_nodes).map(|other| Address::memory(other.site.name())).collect()
            }
            listen => {
                builder = listen.iter().map(|address| address(&site)).fold(builder, NodeBuilder::listen);
                let running = slots.iter().filter_map(|other| other.node.as_ref()).take(self.seed_nodes);
                running.flat_map(Node::addresses).collect()
            }
        };
        for seed in seeds {
            builder = builder.seed(seed);
        }
        let (offset, start) = (Arc::clone(&slot.clock_offset_ms), self.start);
        // Add the number of restarts to the clock, so that a later incarnation has a higher number even if it
        // starts in the same millisecond.
        let clock = WallClock::of(move || {
            let elapsed = i64::try_from(start.elapsed().as_millis()).unwrap_or(i64::MAX);
            (START_MS + elapsed + offset.load(Relaxed)).unsigned_abs() + restarts
        });
        drop(slots);
        let seed = self.seed ^ ((number as u64 + 1) << 48) ^ ((restarts + 1) << 32);
        let name = site.name().to_owned();
        ((self.furnish)(&site, builder).simulated(seed, clock), name)
    }

    pub(super) fn shift_clock(&self, number: usize, by_ms: i64) {
        self.slots.lock()[number].clock_offset_ms.fetch_add(by_ms, Relaxed);
    }
}

// === impl Mesh ===

impl Drop for Mesh {
    fn drop(&mut self) {
        for number in 0..self.len() {
            self.crash(number);
        }
    }
}

impl_debug!(Mesh, it => { seed: it.seed, nodes: it.len() });
