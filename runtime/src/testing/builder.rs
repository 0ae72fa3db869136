//! The builder of a test mesh: the number of nodes, the seed, and the services of each node.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::{Address, Authority, Identity, Link, MemoryNetwork};
use tokio::time::Instant;

use crate::{
    builder::NodeBuilder,
    config::Config,
    testing::{
        Ledger, Log, Mesh, Site,
        checks::{self, CONVERGENCE_TIMEOUT},
        mesh::{Configure, Listen, NodeSlot},
    },
};

/// The extra time allowed for a call to finish in real-time tests, where the machine may be busy.
const REAL_TIME_SLACK: Duration = Duration::from_secs(2);

/// Builds a test mesh. [`Mesh::builder`] creates it.
#[must_use = "a builder does nothing until it is built"]
pub struct MeshBuilder {
    nodes: usize,
    seed_nodes: usize,
    seed: u64,
    config: Config,
    link: Link,
    listen: Vec<Listen>,
    ledger: Ledger,
    /// The callback that configures each node's builder.
    furnish: Configure,
}

impl MeshBuilder {
    pub(super) fn new() -> Self {
        Self {
            nodes: 3,
            seed_nodes: 3,
            seed: 0,
            config: Config::local(),
            link: Link::default(),
            listen: Vec::new(),
            ledger: Ledger::default(),
            furnish: Arc::new(|_, node| node),
        }
    }

    /// Sets the number of nodes (default 3, at most 64). Their names are `node-0`, `node-1` and so on.
    pub const fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets how many nodes, starting from `node-0`, serve as seed nodes (default 3).
    pub const fn seed_nodes(mut self, count: usize) -> Self {
        self.seed_nodes = count;
        self
    }

    /// Sets the seed for all randomness in the simulation: keys, links, endpoint selection and backoff
    /// (default 0).
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Sets the configuration of every node (default [`Config::local`]).
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets the initial properties of every link (default: no delay, no loss).
    pub const fn link(mut self, link: Link) -> Self {
        self.link = link;
        self
    }

    /// Connects the nodes over real sockets on this host instead of in memory: `.listen(|_|
    /// "tcp://127.0.0.1:0".parse().unwrap())`. This requires real time, and links cannot be partitioned or
    /// slowed down. Each call adds an address.
    pub fn listen(mut self, listen: impl Fn(&Site) -> Address + Send + Sync + 'static) -> Self {
        self.listen.push(Arc::new(listen));
        self
    }

    /// Sets the ledger that the mesh checks at shutdown, so that handlers can record into it. By default, the
    /// mesh creates its own.
    pub fn ledger(mut self, ledger: &Ledger) -> Self {
        self.ledger = ledger.clone();
        self
    }

    /// Configures each node on every start and restart, typically to add services: `.furnish(|site, node|
    /// node.serve(BookServer::new(Guests::default)))`. Several functions run in order.
    #[doc(alias = "configure")]
    pub fn furnish(
        mut self,
        furnish: impl Fn(&Site, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        let earlier = self.furnish;
        self.furnish = Arc::new(move |site, node| furnish(site, earlier(site, node)));
        self
    }

    /// Starts the nodes, and waits until all of them see each other and each other's services. It does not wait for a
    /// service's warm-up or for a slow store.
    ///
    /// # Panics
    /// Panics if a node fails to start, if the nodes do not converge within 20 seconds, or if there are more
    /// than 64 nodes.
    pub async fn build(self) -> Mesh {
        assert!(self.nodes <= 64, "a test mesh has at most 64 nodes");
        let tasks_before = crate::task::alive_tasks();
        let log = Log::current();
        log.note(format!("mesh of {} nodes, seed {}", self.nodes, self.seed));
        self.ledger.attach_log(&log);
        if !self.listen.is_empty() {
            self.ledger.allow_slack(REAL_TIME_SLACK);
        }
        let network = MemoryNetwork::new(self.seed);
        network.set_default_link(self.link);
        let authority = Authority::ephemeral("tests").expect("creating an in-memory CA cannot fail");
        let mut mesh = Mesh {
            seed: self.seed,
            seed_nodes: self.seed_nodes.min(self.nodes),
            network,
            log,
            ledger: self.ledger,
            slots: Arc::new(Mutex::new((0..self.nodes).map(NodeSlot::new).collect())),
            start: Instant::now(),
            tasks_before,
            watcher: None,
            identity: Identity::seeded(&authority, self.seed),
            authority,
            config: self.config,
            listen: self.listen,
            furnish: self.furnish,
        };
        for number in 0..self.nodes {
            mesh.restart(number).await;
        }
        mesh.agree(CONVERGENCE_TIMEOUT).await;
        mesh.watcher = Some(checks::watch(&mesh));
        mesh
    }
}

impl_debug!(MeshBuilder, it => { nodes: it.nodes, seed: it.seed });
