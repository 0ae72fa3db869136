//! A mesh of nodes that do nothing but gossip. Each node is only a [`GopherMap`], the gossip and membership
//! layer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use qmesh_discovery::{Announcement, Config, GopherMap, GossipStopped, NodeState, ServiceRecord};
use qmesh_transport::{Address, Authority, Identity, NodeId};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};

use super::{
    network::{Link, Network},
    traffic::Traffic,
};

/// Interval for comparing the directories, and therefore the resolution of all times.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Timeout for the directories to converge.
pub(super) const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(2);

/// The seed for the nodes' keys, which determine their ids.
const SEED: u64 = 4;

/// A mesh of nodes on one thread.
pub(super) struct GossipMesh {
    config: Config,
    identity: Identity,
    network: Arc<Network>,
    nodes: BTreeMap<NodeId, Node>,
    /// The ids of all nodes that were ever started, in order.
    ids: Vec<NodeId>,
    tasks: JoinSet<()>,
    created_at: Instant,
}

struct Node {
    map: GopherMap,
    supervisor: AbortHandle,
}

/// Counters summed over all live nodes. `traffic` also counts what killed nodes sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Totals {
    pub(super) traffic: Traffic,
    pub(super) messages: u64,
    /// The number of directory changes.
    pub(super) changes: u64,
}

impl GossipMesh {
    /// Starts the nodes, spread over two gossip intervals, and waits until they have discovered each other.
    pub(super) async fn start(config: Config, nodes: usize) -> anyhow::Result<Self> {
        let identity = Identity::seeded(&Authority::ephemeral("scale")?, SEED);
        let (network, mut tasks) = (Arc::new(Network::default()), JoinSet::new());
        tasks.spawn(Arc::clone(&network).deliver());
        tasks.spawn(Arc::clone(&network).maintain_sessions());
        let start_interval = config.interval * 2 / u32::try_from(nodes).context("too many nodes")?;
        let mut mesh = Self {
            config,
            identity,
            network,
            nodes: BTreeMap::new(),
            ids: Vec::new(),
            tasks,
            created_at: Instant::now(),
        };
        for _ in 0..nodes {
            mesh.join().await?;
            sleep(start_interval).await;
        }
        mesh.wait_for_convergence().await.context("at the start")?;
        Ok(mesh)
    }

    /// Starts another node, whose seed is the node in the middle of the list. The seeds form a tree.
    pub(super) async fn join(&mut self) -> anyhow::Result<NodeId> {
        let name = format!("node-{}", self.ids.len());
        let credentials = self.identity.credentials(&name)?;
        let id = credentials.id();
        let carrier = Arc::new(Link { from: id, network: Arc::clone(&self.network) });
        // As in the runtime, the incarnation is the time of the start in milliseconds.
        let incarnation = u64::try_from(self.created_at.elapsed().as_millis())? + 1;
        let map =
            GopherMap::start(self.config.clone(), credentials, incarnation, announcement(&name), carrier)
                .await?;
        let seed = self.ids[self.ids.len() / 2..].iter().find(|id| self.nodes.contains_key(id));
        self.network.attach(id, map.clone(), seed.copied());
        let supervisor = self.tasks.spawn(supervise(map.clone()));
        self.nodes.insert(id, Node { map, supervisor });
        self.ids.push(id);
        Ok(id)
    }

    /// The live nodes, in the order of their starts.
    pub(super) fn live(&self) -> impl Iterator<Item = NodeId> {
        self.ids.iter().copied().filter(|id| self.nodes.contains_key(id))
    }

    /// Whether the directory of `observer` has `node`.
    pub(super) fn lists(&self, observer: NodeId, node: NodeId) -> bool {
        self.nodes[&observer].map.directory().snapshot().node(node).is_some()
    }

    /// The number of live nodes that a live node has ever declared dead.
    pub(super) fn false_alarms(&self) -> usize {
        let was_dead = |id| self.nodes.values().any(|node| node.map.directory().last_departure(id).is_some());
        self.live().filter(|id| was_dead(*id)).count()
    }

    /// Stops a node without notifying its peers, as if its process were killed.
    pub(super) fn kill(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.remove(&id) {
            node.supervisor.abort();
            self.network.detach(id);
        }
    }

    /// Waits until every directory lists exactly the live nodes. Returns how long that took.
    pub(super) async fn wait_for_convergence(&self) -> anyhow::Result<Duration> {
        let started_at = Instant::now();
        while !self.has_converged() {
            if started_at.elapsed() > CONVERGENCE_TIMEOUT {
                bail!("directories differ after {CONVERGENCE_TIMEOUT:?}");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(started_at.elapsed())
    }

    pub(super) fn totals(&self) -> Totals {
        Totals {
            traffic: self.network.traffic(),
            messages: self.nodes.values().map(|node| node.map.stats().messages_out).sum(),
            changes: self.nodes.values().map(|node| node.map.directory().version()).sum(),
        }
    }

    fn has_converged(&self) -> bool {
        self.nodes.values().all(|node| {
            let snapshot = node.map.directory().snapshot();
            snapshot.nodes().map(|record| &record.id).eq(self.nodes.keys())
        })
    }
}

/// Restarts gossip whenever it stops, until it stops gracefully (`InOrder`). The runtime's supervisor does
/// the same.
async fn supervise(map: GopherMap) {
    while map.stopped().await != GossipStopped::InOrder {
        map.restart().await.expect("gossip restarts with the same record");
    }
}

fn announcement(name: &str) -> Announcement {
    let service = ServiceRecord {
        name: "chat.Chat".to_owned(),
        version: "1.0.0".to_owned(),
        weight: 1,
        fingerprint: 7,
    };
    Announcement {
        state: NodeState::Ready,
        addresses: vec![Address::memory(name)],
        zone: None,
        services: vec![service],
        is_stalled: false,
        unready: Vec::new(),
    }
}
