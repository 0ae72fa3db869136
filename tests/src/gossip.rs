//! Measures the per-node cost of gossip and the time for all directories to converge, by mesh size. The nodes
//! do nothing but gossip, in memory and in virtual time, so hundreds of them can run on one thread.

mod chart;
mod churn;
mod mesh;
mod network;
mod processor;
mod table;
mod traffic;

use std::{fmt, time::Duration};

use anyhow::Context as _;
use qmesh_discovery::Config;
use serde::{Deserialize, Serialize};
use tokio::{runtime::Builder, time::sleep};

pub use self::{chart::chart, churn::Churn, table::table};
use self::{mesh::GossipMesh, processor::cpu_time};

/// Number of gossip rounds that a new mesh needs to reach a steady state.
const SETTLING_ROUNDS: u32 = 10;

/// Number of rounds over which the cost is measured, in addition to one per node. That covers two of
/// chitchat's periodic exchanges.
const MEASURED_ROUNDS: u32 = 32;

/// Number of nodes that join, and number that are killed, one at a time.
const REPETITIONS: usize = 3;

/// A preset of the gossip settings. Each variant lists its interval between rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Preset {
    /// An interval of 200 ms.
    Local,
    /// 500 ms.
    Lan,
    /// 1 s.
    Wan,
}

/// The parameters of a mesh to measure.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Shape {
    /// The gossip settings.
    pub preset: Preset,
    /// The number of nodes.
    pub nodes: usize,
}

/// The measurements of one mesh.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figures {
    /// The measured mesh.
    #[serde(flatten)]
    pub shape: Shape,
    /// Milliseconds between two rounds of gossip.
    pub interval_ms: u64,
    /// Bytes that a node sends per second in the steady state.
    pub bytes_per_node_s: f64,
    /// Messages that a node sends per second in the steady state.
    pub messages_per_node_s: f64,
    /// CPU time that a node uses per second in the steady state. This is the only machine-dependent figure.
    pub cpu_us_per_node_s: f64,
    /// Directory changes in the steady state, across all nodes. Each one is a false alarm.
    pub changes_at_rest: u64,
    /// Seconds from starting a node until all directories converge, including that of the new node. The
    /// longest of three runs.
    pub join_s: f64,
    /// Seconds from killing a node until all directories converge without it. The longest of three runs.
    pub kill_s: f64,
    /// The figures under churn.
    pub churn: Churn,
}

/// Builds a mesh, and measures it.
///
/// # Errors
/// Fails if the directories do not converge.
pub fn measure(shape: Shape) -> anyhow::Result<Figures> {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    let figures = runtime.block_on(run_measurement(shape));
    figures.with_context(|| shape.to_string())
}

async fn run_measurement(shape: Shape) -> anyhow::Result<Figures> {
    let config = shape.preset.config();
    let interval = config.interval;
    let mut mesh = GossipMesh::start(config, shape.nodes).await?;
    sleep(interval * SETTLING_ROUNDS).await;

    let (before, cpu_before) = (mesh.totals(), cpu_time()?);
    let measured = interval * (MEASURED_ROUNDS + u32::try_from(shape.nodes)?);
    sleep(measured).await;
    let (after, cpu) = (mesh.totals(), cpu_time()? - cpu_before);
    let per_node_s = 1.0 / (shape.nodes as f64 * measured.as_secs_f64());

    let mut join = Duration::ZERO;
    for _ in 0..REPETITIONS {
        mesh.join().await?;
        join = join.max(mesh.wait_for_convergence().await.context("after a join")?);
    }
    let mut kill = Duration::ZERO;
    for _ in 0..REPETITIONS {
        // Wait a non-integer number of intervals, so that the kill does not coincide with a round.
        sleep(interval.mul_f64(5.37)).await;
        // The ids are hashes, so this is a random node.
        let lowest = mesh.live().min().context("no node is left")?;
        mesh.kill(lowest);
        kill = kill.max(mesh.wait_for_convergence().await.context("after a kill")?);
    }
    Ok(Figures {
        shape,
        interval_ms: u64::try_from(interval.as_millis())?,
        bytes_per_node_s: (after.traffic - before.traffic).sent.iter().sum::<u64>() as f64 * per_node_s,
        messages_per_node_s: (after.messages - before.messages) as f64 * per_node_s,
        cpu_us_per_node_s: cpu.as_secs_f64() * 1e6 * per_node_s,
        changes_at_rest: after.changes - before.changes,
        join_s: join.as_secs_f64(),
        kill_s: kill.as_secs_f64(),
        churn: churn::measure(&mut mesh).await.context("under churn")?,
    })
}

impl Preset {
    /// All presets.
    pub const ALL: [Self; 3] = [Self::Local, Self::Lan, Self::Wan];

    /// The name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Lan => "lan",
            Self::Wan => "wan",
        }
    }

    const fn config(self) -> Config {
        match self {
            Self::Local => Config::local(),
            Self::Lan => Config::lan(),
            Self::Wan => Config::wan(),
        }
    }
}

impl Shape {
    /// A key that sorts meshes as the table shows them.
    #[must_use]
    pub fn rank(self) -> (usize, usize) {
        let preset = Preset::ALL.iter().position(|preset| *preset == self.preset);
        (preset.unwrap_or(usize::MAX), self.nodes)
    }
}

// === impl Shape ===

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { preset, nodes } = self;
        write!(f, "{nodes} nodes, {}", preset.name())
    }
}
