//! Crashes and pauses at every commit, and seeded swarms of faults.

use std::{cell::Cell, collections::BTreeSet, env};

use futures_util::future::join_all;
use qmesh::testing::{FaultPlan, each_seed, seeds};
use qmesh_test_support::size;
use qmesh_workflows::WorkflowError;
use tokio::time::{sleep, timeout};

use crate::{
    fixture::{MAIN, SECOND, Site, end, simulate},
    order::{self, COMPLETES, FAILS, RESTARTS, WAITS},
};

/// Runs an order as a caller who repeats failed calls, and checks its result and its effects.
pub(crate) async fn place(site: &Site, id: &str, mode: u32) {
    let (run, pause) = (MAIN.run(site.caller(), id), || sleep(SECOND / 10));
    while let Err(WorkflowError::Call(_)) = MAIN.start(site.caller(), id, &mode).await {
        pause().await;
    }
    while run.client().signal("approved", Some("ada".into())).idempotency_key("1").await.is_err() {
        pause().await;
    }
    let lines = async || loop {
        match site.ledger(id).lines().await {
            Ok(lines) => {
                break Vec::from_iter(lines.iter().map(|it| it.split(' ').next().unwrap())).join(" ");
            }
            Err(_outage) => pause().await,
        }
    };
    while mode == WAITS && (!lines().await.ends_with("pack") || run.cancel().await.is_err()) {
        if lines().await.contains("unpack") {
            break;
        }
        pause().await;
    }
    let undone = "reserve book unremind pack unpack refund release";
    let expected = match mode {
        COMPLETES => ("1 ada parcel 4", "reserve book unremind pack"),
        RESTARTS => ("2 ada parcel 5", "first reserve book unremind pack"),
        FAILS => ("error: child `ship` did not complete: no carrier", undone),
        _ => ("error: the run was cancelled", undone),
    };
    assert_eq!((&*end(&run).await, &*lines().await), expected);
}

fn at_every_commit(mode: u32, pauses: bool) {
    let moments = Cell::new(0);
    simulate(async || {
        let site = Site::new(2, 0, order::servers).await;
        place(&site, "a", mode).await;
        moments.set(site.trigger.moments());
    });
    assert!(moments.get() > 30, "{moments:?}");
    for moment in (0..moments.get()).step_by(size::of(13, 1)) {
        eprintln!("moment {moment} of {moments:?}");
        simulate(async || {
            let site = Site::new(2, 0, order::servers).await;
            let fault = async {
                let node = site.trigger.at(moment).await;
                if pauses {
                    site.mesh.pause(node);
                    // Long enough for the other server to resume the run.
                    sleep(8 * SECOND).await;
                    site.mesh.resume(node);
                    sleep(SECOND).await;
                } else {
                    site.mesh.crash(node);
                }
            };
            tokio::join!(biased; fault, place(&site, "a", mode));
            // The paused node has not added an effect either.
            place(&site, "a", mode).await;
            assert_eq!(BTreeSet::from_iter(&*site.notes.lock()).len(), 1, "the step has one id");
        });
    }
}

#[test]
fn a_crash_at_any_commit_changes_neither_result_nor_effects() {
    [RESTARTS, FAILS, WAITS].into_iter().for_each(|mode| at_every_commit(mode, false));
}

#[test]
fn a_pause_at_any_commit_changes_neither_result_nor_effects() {
    [RESTARTS, FAILS, WAITS].into_iter().for_each(|mode| at_every_commit(mode, true));
}

#[test]
fn all_runs_end_correctly_in_a_swarm_of_faults() {
    let count = env::var("QMESH_SEEDS").map_or_else(|_unset| size::of(1, 2), |count| count.parse().unwrap());
    each_seed(seeds(0..count, env::var("QMESH_SEED").ok()), |seed| async move {
        let site = &Site::new(3, seed, order::servers).await;
        let faults = async {
            site.mesh.play(&FaultPlan::draw(seed, 3, 16, 20 * SECOND)).await;
            site.mesh.mend().await;
            // Some reminders were set by a clock that had jumped ahead.
            sleep(30 * SECOND).await;
            site.fast_forward(4 * 3600 * SECOND).await;
        };
        let outages = async {
            site.store.set_latency(SECOND / 50);
            for is_available in [false, true, false, true] {
                sleep(4 * SECOND).await;
                site.store.set_available(is_available);
            }
        };
        let orders = join_all((0..60).map(|number| async move {
            sleep(number * SECOND / 3).await;
            place(site, &number.to_string(), number % 4).await;
        }));
        timeout(600 * SECOND, Box::pin(async { tokio::join!(biased; faults, outages, orders) }))
            .await
            .unwrap();
        assert_eq!(BTreeSet::from_iter(&*site.notes.lock()).len(), 60);
    });
}

size::also_in_full!(
    all_runs_end_correctly_in_a_swarm_of_faults,
    a_crash_at_any_commit_changes_neither_result_nor_effects,
    a_pause_at_any_commit_changes_neither_result_nor_effects
);

#[test]
fn a_panic_of_the_task_of_a_run_changes_neither_result_nor_effects() {
    simulate(async || {
        let site = Site::new(2, 0, order::servers).await;
        let fault = async {
            for moment in 10.. {
                let node = site.mesh.node(site.trigger.at(moment).await);
                if node
                    .tree()
                    .iter()
                    .any(|actor| actor.path.ends_with("/runs") && node.inject_panic(&actor.path))
                {
                    return;
                }
            }
        };
        tokio::join!(biased; fault, place(&site, "a", COMPLETES));
    });
}
