//! A mesh whose operator applies, undoes, drains, aborts, revokes and restarts at random, also during partitions.
//!
//! After each action, a random node is checked against the commands that can have reached it (`knowledge.rs`):
//!
//! - No version exceeds the share that it has earned, neither by balanced calls nor by key.
//! - No revoked or denied caller is admitted again without a command that says so.
//! - `doctor` reports the service if it has no instance in use.

mod actions;
mod checks;
mod commands;
mod knowledge;
mod world;

use self::world::World;

/// Number of the operator's actions in a run.
const ACTIONS: u64 = 16;

/// The result of the operator's checks.
#[derive(Debug)]
pub(super) struct OperatorResult {
    pub(super) actions: u64,
    pub(super) virtual_seconds: f64,
    pub(super) violations: Vec<String>,
}

pub(super) async fn run(seed: u64) -> OperatorResult {
    let mut world = World::start(seed).await;
    world.begin().await;
    let mut violations = Vec::new();
    for _ in 0..ACTIONS {
        world.act().await;
        violations.extend(world.check().await);
    }
    world.heal().await;
    violations.extend(world.check().await);
    let status = world.mesh.node(0).policy_status().await;
    if status.in_force.len() != world.mesh.len() {
        violations.push(format!("the nodes do not agree on the policy: {:?}", status.lagging));
    }
    let virtual_seconds = world.mesh.elapsed().as_secs_f64();
    violations.extend(world.mesh.finish().await.violations);
    OperatorResult { actions: ACTIONS, virtual_seconds, violations }
}
