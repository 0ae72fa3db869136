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

use super::network::{Link, Network};

/// Interval for comparing the directories, and therefore the resolution of all times.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Timeout for the directories to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(2);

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
}

struct Node {
    map: GopherMap,
    supervisor: AbortHandle,
}

/// Counters summed over all live nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) bytes: u64,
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
        let start_interval = config.interval * 2 / u32::try_from(nodes).context("too many nodes")?;
        let mut mesh = Self { config, identity, network, nodes: BTreeMap::new(), ids: Vec::new(), tasks };
        for _ in 0..nodes {
            mesh.join().await?;
            sleep(start_interval).await;
        }
        mesh.wait_for_convergence().await.context("at the start")?;
        Ok(mesh)
    }

    /// Starts another node, with a session to the node in the middle of the list. All sessions
    /// together form a tree.
    pub(super) async fn join(&mut self) -> anyhow::Result<()> {
        let name = format!("node-{}", self.ids.len());
        let credentials = self.identity.credentials(&name)?;
        let id = credentials.id();
        let carrier = Arc::new(Link { from: id, network: Arc::clone(&self.network) });
        let map = GopherMap::start(self.config.clone(), credentials, 1, announcement(&name), carrier).await?;
        self.network.attach(id, map.clone());
        let supervisor = self.tasks.spawn(supervise(map.clone()));
        if let Some((parent, node)) =
            self.ids.get(self.ids.len() / 2).and_then(|parent| self.nodes.get_key_value(parent))
        {
            // `greet` starts gossip with a peer, as a node does when a session opens.
            map.greet(*parent);
            node.map.greet(id);
        }
        self.nodes.insert(id, Node { map, supervisor });
        self.ids.push(id);
        Ok(())
    }

    /// Stops a node without notifying its peers, as if its process were killed.
    pub(super) fn kill_one(&mut self) {
        // Kill the node with the lowest id. The ids are hashes, so this is a random node.
        if let Some((id, node)) = self.nodes.pop_first() {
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
        self.nodes.values().fold(Totals::default(), |totals, node| {
            let stats = node.map.stats();
            Totals {
                bytes: totals.bytes + stats.bytes_out,
                messages: totals.messages + stats.messages_out,
                changes: totals.changes + node.map.directory().version(),
            }
        })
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
    }
}
