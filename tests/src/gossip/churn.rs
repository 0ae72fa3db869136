//! Replaces nodes at a steady rate, so that joins and failures overlap.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, ensure};
use qmesh_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    mesh::{CONVERGENCE_TIMEOUT, GossipMesh},
    traffic::TYPES,
};

/// The share of the nodes that are replaced. With 1,000 nodes, gossip then has to evict dead ones.
const REPLACED_PERCENT: usize = 15;
/// The time between two replacements.
const PERIOD: Duration = Duration::from_secs(1);
/// The resolution of the times.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The measurements while one node is killed and another joins every second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Churn {
    /// Bytes that a node sends per second, until one period after the last replacement.
    pub bytes_per_node_s: f64,
    /// The same for roll calls, lists of live nodes, exchanges of digests, and other messages.
    #[serde(default)]
    pub sent_by_type: [f64; TYPES.len()],
    /// Those bytes before compression.
    #[serde(default)]
    pub plain_by_type: [f64; TYPES.len()],
    /// Seconds until a new node and all established nodes list each other: the median and the maximum.
    pub join_s: [f64; 2],
    /// Seconds until no established node lists a killed node: the median and the maximum.
    pub kill_s: [f64; 2],
    /// The number of live nodes that any node declared dead.
    pub false_alarms: usize,
}

/// Joins or failures that have not reached every node, and how long the others took.
#[derive(Default)]
struct Spreading {
    pending: Vec<(NodeId, Instant)>,
    times: Vec<Duration>,
}

pub(super) async fn measure(mesh: &mut GossipMesh) -> anyhow::Result<Churn> {
    let mut established: BTreeSet<_> = mesh.live().collect();
    let nodes = established.len();
    // In the order of their starts, the nodes are at random places on the ring of ids.
    let mut victims: Vec<_> = mesh.live().take((nodes * REPLACED_PERCENT).div_ceil(100)).collect();
    let (mut joins, mut kills) = (Spreading::default(), Spreading::default());
    let began = Instant::now();
    let traffic_before = mesh.totals().traffic;
    let mut due = began;
    let mut sent_by_type = [0.0; TYPES.len()];
    let mut plain_by_type = sent_by_type;
    while !(victims.is_empty() && joins.pending.is_empty() && kills.pending.is_empty()) {
        let now = Instant::now();
        ensure!(now < due + CONVERGENCE_TIMEOUT, "directories differ after {CONVERGENCE_TIMEOUT:?}");
        if let Some(victim) = victims.pop_if(|_| now >= due) {
            mesh.kill(victim);
            established.remove(&victim);
            kills.pending.push((victim, now));
            joins.pending.push((mesh.join().await?, now));
            due += PERIOD;
        }
        sleep(POLL_INTERVAL).await;
        if victims.is_empty() && now < due {
            let traffic = mesh.totals().traffic - traffic_before;
            let per_node_s = |bytes: u64| bytes as f64 / nodes as f64 / began.elapsed().as_secs_f64();
            sent_by_type = traffic.sent.map(per_node_s);
            plain_by_type = traffic.plain.map(per_node_s);
        }
        kills.complete(|dead| established.iter().all(|node| !mesh.lists(*node, dead)));
        let joined = joins
            .complete(|new| established.iter().all(|node| mesh.lists(*node, new) && mesh.lists(new, *node)));
        established.extend(joined);
    }
    mesh.wait_for_convergence().await.context("at the end")?;
    Ok(Churn {
        bytes_per_node_s: sent_by_type.iter().sum(),
        sent_by_type,
        plain_by_type,
        join_s: joins.summary(),
        kill_s: kills.summary(),
        false_alarms: mesh.false_alarms(),
    })
}

impl Spreading {
    /// Records the time of each change that has spread, and returns their nodes.
    fn complete(&mut self, has_spread: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let done = self.pending.extract_if(.., |(node, _)| has_spread(*node));
        done.inspect(|(_, since)| self.times.push(since.elapsed())).map(|(node, _)| node).collect()
    }

    fn summary(mut self) -> [f64; 2] {
        self.times.sort();
        [self.times.len() / 2, self.times.len() - 1].map(|at| self.times[at].as_secs_f64())
    }
}
