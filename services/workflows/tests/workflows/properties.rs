//! Properties of generated workflows. Even seeds use neither the limit of `each` nor the arguments of steps.
//!
//! `QMESH_SEEDS` sets the number of seeds. With `QMESH_EVERY_COMMIT`, the faults strike at each commit, not at a sample.

mod interpreter;
mod plan;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    env,
    sync::Arc,
};

use futures_util::future::join_all;
use qmesh::{
    CallError,
    testing::{each_seed, seeds},
};
use qmesh_test_support::size;
use qmesh_workflows::{RunStatus, WorkflowError, testing::replay};
use tokio::time::{sleep, timeout};

use self::{
    interpreter::{Effect, GENERATED, World},
    plan::{Generator, Random},
};
use crate::fixture::{SECOND, Site, end};

const IDS: [&str; 4] = ["a", "b", "c", "d"];

struct Scenario {
    seed: u64,
    site: Site,
    world: Arc<World>,
}

fn chosen_seeds(full: u64) -> Vec<u64> {
    let count =
        env::var("QMESH_SEEDS").map_or_else(|_unset| size::of(2, full), |count| count.parse().unwrap());
    seeds(0..count, env::var("QMESH_SEED").ok())
}

fn with_scenario(seed: u64, test: impl AsyncFn(&Scenario)) {
    each_seed([seed], |_| async {
        let world = World::new(seed);
        let shared = Arc::clone(&world);
        let site = Site::new(1, seed, move || vec![shared.server()]).await;
        let scenario = Scenario { seed, site, world };
        timeout(600 * SECOND, Box::pin(test(&scenario))).await.unwrap();
    });
}

impl Scenario {
    fn has_only_basic_api(&self) -> bool {
        self.seed.is_multiple_of(2)
    }

    async fn start(&self, has_shared_state: bool) {
        let random = &Random::new(self.seed);
        let has_only_basic_api = self.has_only_basic_api();
        let generator = Generator { random, has_only_basic_api, has_shared_state, has_signals: true };
        // Every third seed nests deeper.
        let depth = if self.seed % 3 == 2 { 3 } else { 2 };
        for id in IDS {
            let plan = generator.plan(id.to_owned(), depth);
            while let Err(error) = GENERATED.start(self.site.caller(), id, &plan).await {
                assert!(matches!(error, WorkflowError::Call(_)), "{error}");
                sleep(SECOND / 10).await;
            }
        }
    }

    /// Sends random signals until the runs have ended, and returns their outputs.
    async fn finish(&self) -> Vec<String> {
        join_all(IDS.map(|id| self.finish_run(id))).await
    }

    async fn finish_run(&self, id: &str) -> String {
        let run = GENERATED.run(self.site.caller(), id);
        let random = &self.world.random;
        loop {
            sleep(random.duration()).await;
            match run.client().signal(random.below(2).to_string(), Some(random.below(2).into())).await {
                Ok(info) => assert_ne!(info.status, RunStatus::Blocked, "{}", info.detail),
                Err(CallError::Failed(_outage)) => {}
                Err(CallError::Service(_ended)) => return end(&run).await,
            }
        }
    }

    /// Replays the ended runs once more, and compares all executions.
    async fn check_replays(&self, outputs: &[String]) {
        let mut exported = String::new();
        for id in IDS {
            exported += &self.site.export(id).await;
        }
        assert_eq!(replay(self.world.server(), &exported).await.unwrap(), IDS.len());

        let mut last_logs = BTreeMap::new();
        for (origin, executions) in self.world.executions.lock().iter() {
            let mut stored = Vec::new();
            for execution in executions {
                let execution = execution.lock().clone();
                assert!(
                    execution.log.starts_with(&stored),
                    "{origin} saw {stored:#?}, then {:#?}",
                    execution.log
                );
                stored = execution.log[..execution.stored.max(stored.len())].to_vec();
                last_logs.insert(origin.clone(), execution.log);
            }
        }
        for (id, output) in IDS.into_iter().zip(outputs) {
            assert_eq!(last_logs[id].join("\n"), *output, "the replay of {id} differs from its output");
        }
        for Effect { origin, what, .. } in self.world.effects.lock().iter() {
            assert!(last_logs[origin].iter().any(|line| line.ends_with(what)), "{origin} forgot: {what}");
        }
    }

    /// Checks that keys and effects are one to one, and that each call has taken effect once.
    async fn check_keys(&self) {
        let attempts = self.world.effects.lock().clone();
        let mut effects = BTreeMap::new();
        let mut keys = BTreeMap::new();
        for Effect { origin, what, key } in &attempts {
            assert_eq!(
                *effects.entry(key).or_insert((origin, what)),
                (origin, what),
                "the key {key} has two effects"
            );
            assert_eq!(*keys.entry((origin, what)).or_insert(key), key, "{origin} {what} with two keys");
        }
        for id in IDS {
            let lines = self.site.lines(id).await;
            assert_eq!(BTreeSet::from_iter(&lines).len(), lines.len(), "a call has two keys: {lines:?}");
        }
    }
}

#[test]
fn each_replay_sees_what_the_first_execution_saw() {
    for seed in chosen_seeds(6) {
        let moments = Cell::new(0);
        with_scenario(seed, async |scenario| {
            scenario.start(true).await;
            let outputs = scenario.finish().await;
            moments.set(scenario.site.trigger.moments());
            scenario.check_replays(&outputs).await;
            scenario.check_keys().await;
        });
        let moments = moments.get();
        let every_moment = env::var("QMESH_EVERY_COMMIT").is_ok();
        let stride = if every_moment { 1 } else { moments / size::of(3, 12) + 1 };
        for moment in (stride - 1..moments).step_by(stride) {
            for is_crash in [true, false] {
                if !every_moment && is_crash != (moment / stride).is_multiple_of(2) {
                    continue;
                }
                eprintln!("seed {seed}, moment {moment} of {moments}, crash: {is_crash}");
                with_scenario(seed, async |scenario| interrupt_and_check(scenario, moment, is_crash).await);
            }
        }
    }
}

/// A crash, or else a shutdown, evicts all runs at this moment.
async fn interrupt_and_check(scenario: &Scenario, moment: usize, is_crash: bool) {
    let Site { mesh, trigger, .. } = &scenario.site;
    let fault = async {
        let node = trigger.at(moment).await;
        if !is_crash {
            mesh.stop(node).await;
        }
        mesh.restart(node).await;
        mesh.agree(20 * SECOND).await;
    };
    let runs = async {
        scenario.start(true).await;
        scenario.finish().await
    };
    let ((), outputs) = tokio::join!(biased; Box::pin(fault), Box::pin(runs));
    scenario.check_replays(&outputs).await;
    scenario.check_keys().await;
}

#[test]
fn after_a_restore_no_key_names_another_effect() {
    for seed in chosen_seeds(60) {
        with_scenario(seed, async |scenario| {
            // A step can depend on shared state only if it declares its arguments.
            scenario.start(!scenario.has_only_basic_api()).await;
            let backing_up = async {
                sleep(scenario.world.random.duration()).await;
                scenario.site.back_up().await
            };
            let (backup, _) = tokio::join!(biased; backing_up, scenario.finish());
            let attempts = scenario.world.effects.lock().len();
            for _ in 0..2 {
                scenario.site.restore(backup.clone()).await;
                let outputs = scenario.finish().await;
                assert!(!outputs.iter().any(|output| output.starts_with("error")), "{outputs:?}");
            }
            assert!(scenario.world.effects.lock().len() > attempts, "the restore repeats steps");
            scenario.check_keys().await;
        });
    }
}

size::also_in_full!(
    each_replay_sees_what_the_first_execution_saw,
    after_a_restore_no_key_names_another_effect
);
