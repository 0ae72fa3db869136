//! Replaces nodes at a steady rate, so that joins and failures overlap.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, ensure};
use qmesh_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::mesh::{CONVERGENCE_TIMEOUT, GossipMesh};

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
    let (began, bytes_before) = (Instant::now(), mesh.totals().bytes);
    let (mut due, mut bytes_per_node_s) = (began, 0.0);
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
            let bytes = (mesh.totals().bytes - bytes_before) as f64;
            bytes_per_node_s = bytes / nodes as f64 / began.elapsed().as_secs_f64();
        }
        kills.complete(|dead| established.iter().all(|node| !mesh.lists(*node, dead)));
        let joined = joins
            .complete(|new| established.iter().all(|node| mesh.lists(*node, new) && mesh.lists(new, *node)));
        established.extend(joined);
    }
    mesh.wait_for_convergence().await.context("at the end")?;
    Ok(Churn {
        bytes_per_node_s,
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
