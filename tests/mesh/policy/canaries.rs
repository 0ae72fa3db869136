//! Rollouts in a whole mesh. The judge's error rates are tested in `runtime/src/policy/canary`.

use qmesh::{
    policy::{CanaryState, CanaryStatus, Change, Drained},
    testing::Fault,
};
use qmesh_test_support::size;
use qmesh_tests::{millis, secs};
use tokio::time::sleep;

use super::fleet::{Behavior, CALLER, Fleet, HEALTHY, NEW, SERVICE, apply, events};

const FLAKY: Behavior = Behavior { failures: 0.02, ..HEALTHY };
const BAD: Behavior = Behavior { failures: 0.1, ..HEALTHY };

async fn start_rollout(stable: Behavior, canary: Behavior) -> Fleet {
    let fleet = Fleet::start().await;
    fleet.set(0..2, stable);
    fleet.set([NEW], canary);
    let canary = "canary = { version = \"2\", steps = [10, 25, 50], hold = \"4s\", tolerance = 3 }";
    fleet.apply(&format!("{SERVICE}\n{canary}")).await;
    fleet
}

async fn status(fleet: &Fleet) -> CanaryStatus {
    fleet.mesh.node(CALLER).policy_status().await.canaries.remove(0)
}

/// Calls from a node until the rollout has ended.
async fn finish(fleet: &Fleet, from: usize) -> CanaryStatus {
    for _ in 0..200 {
        fleet.load(from, 8, 1000).await;
        let status = fleet.mesh.node(from).policy_status().await.canaries.remove(0);
        if status.state > CanaryState::Waiting {
            return status;
        }
    }
    panic!("the rollout does not end: {:?}", status(fleet).await);
}

#[tokio::test(start_paused = true)]
async fn a_good_canary_waits_for_traffic_and_then_gets_all_calls() {
    let fleet = start_rollout(FLAKY, FLAKY).await;
    fleet.load(CALLER, 1, 20).await;
    sleep(secs(60)).await;
    let waiting = status(&fleet).await;
    assert!(waiting.state == CanaryState::Waiting && waiting.why.contains("too few calls"), "{waiting:?}");
    assert_eq!(events(&fleet.mesh.named(&waiting.judge.unwrap()).unwrap(), "canary_waiting").len(), 1);

    assert_eq!(finish(&fleet, CALLER).await.state, CanaryState::Promoted);
    assert_eq!(events(&fleet.mesh.node(CALLER), "canary_advanced").len(), 2);
    // A cluster of failures would send some calls to the old version, for comparison.
    fleet.set([NEW], HEALTHY);
    assert!(fleet.load(0, 8, 200).await.share(NEW) > 0.9);
}

#[tokio::test(start_paused = true)]
async fn a_canary_that_fails_is_slow_or_hangs_is_aborted_before_its_last_step() {
    let [slow, hung] = [millis(60), secs(3600)].map(|latency| Behavior { latency, ..FLAKY });
    let broken = Behavior { failures: 1.0, ..HEALTHY };
    for (canary, from) in
        size::cases([(BAD, CALLER), (slow, CALLER), (slow, 0), (hung, CALLER), (broken, CALLER)])
    {
        let fleet = start_rollout(FLAKY, canary).await;
        let ended = finish(&fleet, from).await;
        let node = fleet.mesh.node(from);
        assert_eq!(ended.state, CanaryState::Aborted, "{canary:?}: {ended:?}");
        assert!(events(&node, "canary_advanced").len() < 2, "{canary:?}");
        assert!(events(&node, "canary_aborted")[0].contains(&format!("canary: {}", ended.canary)));
        // Another change of the file does not start the rollout again.
        fleet.apply(&format!("# A comment.\n{}", node.policy_status().await.source)).await;
        let handler_runs = fleet.handler_runs();
        fleet.set(0..2, HEALTHY);
        let tally = fleet.load(NEW, 8, 200).await;
        assert_eq!((tally.answers[0] + tally.answers[1], fleet.handler_runs()), (200, handler_runs + 200));
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_or_partitioned_judge_never_promotes_a_bad_canary() {
    let faults: [fn(usize) -> Fault; 4] =
        [Fault::Crash, Fault::Pause, Fault::Isolate, |judge| Fault::Cut(judge, CALLER)];
    for fault in size::cases(faults) {
        let fleet = start_rollout(FLAKY, BAD).await;
        fleet.load(CALLER, 8, 600).await;
        let judge = status(&fleet).await.judge.unwrap().replace("node-", "").parse().unwrap();
        fleet.mesh.inject(fault(judge)).await;
        sleep(secs(30)).await;
        assert_eq!(finish(&fleet, CALLER).await.state, CanaryState::Aborted, "{:?}", fault(judge));
        for node in fleet.mesh.nodes() {
            assert_eq!(events(&node, "canary_promoted"), [""; 0]);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_a_canary_that_callers_cannot_reach_is_not_promoted() {
    let fleet = start_rollout(HEALTHY, BAD).await;
    fleet.mesh.inject(Fault::Isolate(NEW)).await;
    sleep(secs(30)).await;
    for from in [CALLER, NEW] {
        fleet.load(from, 8, 6000).await;
    }
    assert!(status(&fleet).await.percent < 11.0);
    // On its own side of the partition, the canary has had all calls, which earns it nothing.
    fleet.mesh.mend().await;
    sleep(secs(3)).await;
    for node in [CALLER, NEW] {
        assert!(fleet.mesh.node(node).policy_status().await.canaries[0].percent < 11.0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_keeps_the_evidence_and_no_change_releases_an_aborted_canary() {
    let fleet = start_rollout(HEALTHY, BAD).await;
    fleet.load(CALLER, 8, 500).await;
    let calls = status(&fleet).await.stable.calls;
    fleet.change(Change::Drain(Drained::node("elsewhere"))).await;
    assert!(calls > 0 && status(&fleet).await.stable.calls >= calls);

    assert_eq!(finish(&fleet, CALLER).await.state, CanaryState::Aborted);
    let node = fleet.mesh.node(CALLER);
    assert_eq!(node.policy_status().await.in_use["tests.Shelf"].len(), 2);
    fleet.change(Change::Undo).await;
    fleet.change(Change::Undrain(Drained::node("node-2"))).await;
    let tally = fleet.load(CALLER, 8, 200).await;
    assert_eq!((tally.answers[NEW], tally.failed, node.policy_status().await.canaries), (0, 0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn an_aborted_rollout_is_repeated_by_its_line_once_its_instances_are_drained() {
    let fleet = start_rollout(HEALTHY, BAD).await;
    assert_eq!(finish(&fleet, CALLER).await.state, CanaryState::Aborted);
    let file = fleet.mesh.node(CALLER).policy_status().await.source;
    fleet.apply("# Without the line.").await;
    let refusal = fleet.submit(CALLER, fleet.mesh.authority(), apply(&file)).await.unwrap_err();
    assert!(refusal.to_string().contains("was aborted"), "{refusal}");

    fleet.change(Change::Drain(Drained::node("node-2"))).await;
    fleet.apply(&file).await;
    fleet.set([NEW], HEALTHY);
    fleet.mesh.restart(NEW).await;
    fleet.change(Change::Undrain(Drained::node("node-2"))).await;
    assert!(matches!(fleet.calls_of_new().await, [1..30, 0]));
    let end = finish(&fleet, CALLER).await;
    assert_eq!(end.state, CanaryState::Promoted, "{end:?}");
}

#[tokio::test(start_paused = true)]
async fn a_canary_that_fails_now_and_then_keeps_its_share_until_it_is_judged() {
    let fleet = Fleet::start().await;
    fleet.set([NEW], Behavior { failures: 0.05, ..HEALTHY });
    fleet.apply(&format!("{SERVICE}\ncanary = {{ version = \"2\", steps = [50] }}")).await;
    let tally = fleet.load(CALLER, 2, 1000).await;
    assert!(tally.share(NEW) > 0.4, "{tally:?}");
    fleet.load(CALLER, 2, 1000).await;
    let status = status(&fleet).await;
    assert_eq!(status.state, CanaryState::Aborted, "{} against {}", status.canary, status.stable);
}

size::also_in_full!(
    a_canary_that_fails_is_slow_or_hangs_is_aborted_before_its_last_step,
    a_dead_or_partitioned_judge_never_promotes_a_bad_canary
);
