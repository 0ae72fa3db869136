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
mod load;
mod recovery;
mod scenario;
mod service;
mod trouble;

use std::time::Duration;

use futures_util::future::{join, join_all};
use qmesh::testing::{Mesh, MeshBuilder};
use tokio::time::sleep;

use self::{
    load::Load,
    scenario::{Episode, Scenario},
};
use crate::accounts::{self, Store};

/// The time that a mesh runs before its first fault, so that all nodes have taken ownership of their keys.
const START: Duration = Duration::from_secs(3);
/// How long calls run before a fault, and after its repair.
const MARGIN: Duration = Duration::from_secs(2);

/// The result of the gray fault checks.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) faults: u64,
    /// The calls that had to succeed.
    pub(super) calls: u64,
    pub(super) virtual_seconds: f64,
    pub(super) violations: Vec<String>,
}

/// Runs the episodes of a seed, one after the other. An episode is a set of faults that start and end
/// together.
pub(super) async fn run(seed: u64, builder: MeshBuilder) -> Outcome {
    let (scenario, store) = (Scenario::draw(seed), Store::default());
    let mesh = start(&scenario, &store, builder).await;
    mesh.log().note(format!("{scenario:?}"));
    sleep(START).await;
    let mut outcome = Outcome::default();
    outcome.violations.extend(diagnosis::check_quiet(&mesh).await);
    for (number, episode) in scenario.episodes.iter().enumerate() {
        let load = Load::new(&mesh, &scenario, number);
        let (mut violations, ()) = join(play(&mesh, episode, &load), load.run()).await;
        violations.extend(load.check_availability());
        violations.extend(recovery::check(&mesh, &scenario, &store, &load.payments()).await);
        outcome.faults += episode.troubles.len() as u64;
        outcome.calls += load.counted_calls();
        outcome
            .violations
            .extend(violations.into_iter().map(|rule| format!("{rule}; {:?}", episode.troubles)));
    }
    outcome.violations.extend(diagnosis::check_quiet_again(&mesh).await);
    outcome.virtual_seconds = mesh.elapsed().as_secs_f64();
    outcome.violations.extend(mesh.finish().await.violations);
    outcome
}

async fn start(scenario: &Scenario, store: &Store, builder: MeshBuilder) -> Mesh {
    let (instances, work, store) = (scenario.instances.clone(), scenario.work, store.clone());
    let builder = builder.nodes(scenario.nodes).seed_nodes(1).seed(scenario.seed);
    let builder = builder.config(scenario.preset.config()).link(scenario.link);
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
async fn play(mesh: &Mesh, episode: &Episode, load: &Load<'_>) -> Vec<String> {
    sleep(MARGIN).await;
    for fault in episode.troubles.iter().flat_map(|trouble| trouble.faults()) {
        mesh.inject(fault).await;
    }
    load.note_fault();
    let traffic = join_all(episode.troubles.iter().map(|trouble| trouble.traffic(mesh)));
    let lasting = async {
        sleep(episode.length).await;
        diagnosis::check_reported(mesh, episode).await
    };
    let violations = tokio::select! {
        biased;
        violations = lasting => violations,
        _ = traffic => unreachable!("the traffic of a fault does not end"),
    };
    load.stop_writes();
    mesh.mend().await;
    sleep(MARGIN).await;
    load.stop();
    violations
}
