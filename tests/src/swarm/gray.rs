//! The second mesh of a swarm run: checks that a mesh with default settings keeps working under gray faults
//! (partial failures, such as a node that hangs).
//!
//! The first mesh checks that each call is accounted for. This one checks that calls succeed when they can:
//!
//! - **Availability.** While a healthy instance is reachable, 99 % of idempotent calls succeed, starting 2 s
//!   after the onset of a fault.
//! - **Recovery.** After a fault ends, every instance and every key responds to every node, with current
//!   state.
//! - **Diagnosis.** A persistent fault is reported, and a healthy mesh has no findings.

mod diagnosis;
mod gray_fault;
mod load;
mod recovery;
mod scenario;
mod service;

use std::time::Duration;

use futures_util::future::{join, join_all};
use qmesh::testing::Mesh;
use tokio::time::sleep;

use self::{
    load::Load,
    scenario::{Episode, Scenario},
};
use crate::accounts::{self, Store};

/// The time that a mesh runs before its first fault, so that all nodes have taken ownership of their keys.
const WARM_UP: Duration = Duration::from_secs(3);
/// How long calls run before a fault, and after its repair.
const MARGIN: Duration = Duration::from_secs(2);

/// The result of the gray fault checks.
#[derive(Debug, Default)]
pub(super) struct GrayResult {
    pub(super) faults: u64,
    /// The calls that had to succeed.
    pub(super) calls: u64,
    pub(super) virtual_seconds: f64,
    pub(super) violations: Vec<String>,
}

/// Runs the episodes of a seed, one after the other. An episode is a set of faults that start and end
/// together.
pub(super) async fn run(seed: u64) -> GrayResult {
    let (scenario, store) = (Scenario::draw(seed), Store::default());
    let mesh = start(&scenario, &store).await;
    mesh.log().note(format!("{scenario:?}"));
    sleep(WARM_UP).await;
    let mut result = GrayResult::default();
    result.violations.extend(diagnosis::check_no_findings(&mesh).await);
    for (number, episode) in scenario.episodes.iter().enumerate() {
        let load = Load::new(&mesh, &scenario, number);
        let (mut violations, ()) = join(run_episode(&mesh, episode, &load), load.run()).await;
        violations.extend(load.check_availability());
        violations.extend(recovery::check(&mesh, &scenario, &store, &load.payments()).await);
        result.faults += episode.gray_faults.len() as u64;
        result.calls += load.counted_calls();
        result
            .violations
            .extend(violations.into_iter().map(|rule| format!("{rule}; {:?}", episode.gray_faults)));
    }
    result.violations.extend(diagnosis::check_findings_clear(&mesh).await);
    result.virtual_seconds = mesh.elapsed().as_secs_f64();
    result.violations.extend(mesh.finish().await.violations);
    result
}

async fn start(scenario: &Scenario, store: &Store) -> Mesh {
    let (instances, work, store) = (scenario.instances.clone(), scenario.work, store.clone());
    let builder = Mesh::builder().nodes(scenario.nodes).seed_nodes(1).seed(scenario.seed);
    let builder = builder.config(scenario.preset.config()).link(scenario.link);
    // `furnish` configures each node whenever it starts. `site` identifies the node across restarts.
    let builder = builder.furnish(move |site, node| {
        if instances.contains(&site.number()) {
            node.serve(service::server(site, work)).serve(accounts::server(&store))
        } else {
            node
        }
    });
    builder.build().await
}

/// Injects the faults of an episode, checks their diagnosis, and repairs them. Returns the violations.
async fn run_episode(mesh: &Mesh, episode: &Episode, load: &Load<'_>) -> Vec<String> {
    sleep(MARGIN).await;
    for fault in episode.gray_faults.iter().flat_map(|gray_fault| gray_fault.faults()) {
        mesh.inject(fault).await;
    }
    load.record_fault_onset();
    let traffic = join_all(episode.gray_faults.iter().map(|gray_fault| gray_fault.traffic(mesh)));
    let wait_and_diagnose = async {
        sleep(episode.length).await;
        diagnosis::check_reported(mesh, episode).await
    };
    let violations = tokio::select! {
        biased;
        violations = wait_and_diagnose => violations,
        _ = traffic => unreachable!("the traffic of a fault does not end"),
    };
    load.stop_writes();
    // Repair all faults.
    mesh.mend().await;
    sleep(MARGIN).await;
    load.stop();
    violations
}
