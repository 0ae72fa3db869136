//! Load balancing with default settings: outlier ejection, locality, latency and weights.

mod failures;
mod fixture;

use qmesh::{
    Code, Outcome, ServiceClient as _,
    testing::{Fault, Link},
};
use qmesh_test_support::size;
use qmesh_tests::{millis, secs};
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::fixture::{CALLER, Cluster, Condition, Method};

const CALLS: usize = 20_000;
/// The maximum number of calls that may fail: 0.3 % of `CALLS`.
const FAILED_MAX: usize = 60;

/// Puts node 0 into `condition`, calls from the node `caller_node`, and checks that few calls fail.
async fn few_calls_fail(condition: Condition, caller_node: usize, method: Method, calls: usize) {
    for callers in [1, 8, 64] {
        let cluster = Cluster::of_three().await;
        cluster.load(caller_node, method, callers, 200).await;
        cluster.set(0, condition);
        let tally = cluster.load(caller_node, method, callers, calls).await;
        println!(
            "{condition:?}, {method:?}, {callers} callers on node {caller_node}: {} failed",
            tally.failed
        );
        assert!(tally.failed <= FAILED_MAX, "{callers} callers: {tally:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn few_calls_fail_if_an_instance_fails_fast() {
    few_calls_fail(Condition::Fails(Code::Unavailable), CALLER, Method::Read, size::of(CALLS / 40, CALLS))
        .await;
}

#[tokio::test(start_paused = true)]
async fn few_calls_fail_if_an_instance_refuses() {
    few_calls_fail(Condition::Refuses, CALLER, Method::Write, size::of(CALLS / 40, CALLS)).await;
}

#[tokio::test(start_paused = true)]
async fn few_calls_fail_if_an_instance_hangs() {
    few_calls_fail(Condition::Hangs, CALLER, Method::Read, size::of(CALLS / 40, CALLS)).await;
}

#[tokio::test(start_paused = true)]
async fn few_calls_fail_if_an_instance_is_paused() {
    few_calls_fail(Condition::Paused, CALLER, Method::Read, size::of(CALLS / 40, CALLS)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: tests/long balancing"]
async fn few_calls_fail_even_if_not_idempotent_or_made_on_the_unhealthy_node() {
    let fails = Condition::Fails(Code::Unavailable);
    for condition in [fails, Condition::Hangs, Condition::Paused] {
        few_calls_fail(condition, CALLER, Method::Write, CALLS).await;
    }
    for condition in [fails, Condition::Hangs, Condition::Refuses] {
        few_calls_fail(condition, 0, Method::Read, CALLS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_call_ejects_an_instance_and_a_probe_restores_it() {
    for caller_node in size::cases([CALLER, 0]) {
        for method in [Method::Read, Method::Write, Method::Stream, Method::ByName] {
            for condition in
                size::cases([Condition::Fails(Code::Internal), Condition::Hangs, Condition::Refuses])
            {
                let (cluster, case) =
                    (Cluster::of_three().await, format!("{caller_node}, {method:?}, {condition:?}"));
                cluster.load(caller_node, method, 2, 20).await;
                let events = cluster.instance_events(caller_node);
                cluster.set(0, condition);
                let tally = cluster.load(caller_node, method, 2, 500).await;
                assert!(tally.failed <= 15, "{case}: {tally:?}");
                cluster.set(0, Condition::Healthy);
                sleep(secs(10)).await;
                let tally = cluster.load(caller_node, method, 2, 100).await;
                assert!(tally.failed == 0 && tally.share(0) > 0.15, "{case}: {tally:?}");
                assert_eq!(events(), ["instance_ejected node-0", "instance_restored node-0"], "{case}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_healthy_instance_gets_the_calls_even_if_it_was_ejected() {
    let (cluster, fails) = (Cluster::of_three().await, Condition::Fails(Code::Unavailable));
    cluster.set(0, fails);
    cluster.load(CALLER, Method::Write, 1, 2000).await;
    for (number, condition) in [Condition::Healthy, fails, fails].into_iter().enumerate() {
        cluster.set(number, condition);
    }
    let tally = cluster.load(CALLER, Method::Write, 1, 1000).await;
    assert!(tally.failed < 50, "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn failures_that_all_instances_share_eject_none() {
    let shared =
        [Condition::Fails(Code::Unavailable), Condition::Flaky, Condition::Hangs, Condition::Refuses];
    for (caller_node, condition) in
        size::cases([CALLER, 0].into_iter().flat_map(|caller_node| shared.map(|one| (caller_node, one))))
    {
        let cluster = Cluster::of_three().await;
        let events = cluster.instance_events(caller_node);
        for condition in [Condition::Healthy, condition, Condition::Healthy] {
            (0..3).for_each(|number| cluster.set(number, condition));
            let tally = cluster.load(caller_node, Method::Read, 16, 600).await;
            assert_eq!(tally.failed == 0, condition == Condition::Healthy, "{condition:?}: {tally:?}");
        }
        assert_eq!(events(), [""; 0], "{caller_node}, {condition:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn quick_errors_of_the_application_neither_attract_calls_nor_eject() {
    let cluster = Cluster::of_three().await;
    let events = cluster.instance_events(CALLER);
    cluster.set(0, Condition::Fails(Code::NotFound));
    let tally = cluster.load(CALLER, Method::Read, 16, 2000).await;
    assert!((1..100).contains(&tally.failed), "{tally:?}");
    assert_eq!((events().len(), cluster.handler_runs()), (0, 2000));
}

#[tokio::test(start_paused = true)]
async fn a_named_instance_is_called_although_it_is_ejected() {
    let cluster = Cluster::of_three().await;
    cluster.set(0, Condition::Fails(Code::Unavailable));
    cluster.load(CALLER, Method::Read, 1, 200).await;
    cluster.set(0, Condition::Healthy);
    assert_eq!(cluster.client(CALLER).at("node-0").read().await, Ok(0));
    for _ in 0..20 {
        assert_ne!(cluster.client(CALLER).pinned().read().await, Ok(0));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_slow_idempotent_call_is_hedged_and_its_first_attempt_continues() {
    let cluster = Cluster::of_three().await;
    cluster.load(CALLER, Method::Read, 1, 20).await;
    (0..3).for_each(|number| cluster.set(number, Condition::Takes(secs(8))));
    let (client, started_at) = (cluster.client(CALLER), Instant::now());
    client.read().await.unwrap();
    assert_eq!((cluster.handler_runs(), started_at.elapsed().as_millis() / 100), (22, 80));
    client.write().await.unwrap();
    client.read().retries(0).await.unwrap();
    assert_eq!(cluster.handler_runs(), 24);
    let late = client.read().timeout(secs(1)).await.unwrap_err();
    assert_eq!(late.failure().unwrap().outcome(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_call_is_hedged_after_500_ms_or_half_of_a_short_timeout() {
    let cluster = Cluster::of_three().await;
    cluster.load(CALLER, Method::Read, 1, 20).await;
    (0..3).for_each(|number| cluster.set(number, Condition::Takes(millis(450))));
    cluster.client(CALLER).read().await.unwrap();
    assert_eq!(cluster.handler_runs(), 21);

    let cluster = Cluster::of_three().await;
    cluster.load(CALLER, Method::Read, 1, 20).await;
    cluster.set(0, Condition::Paused);
    for _ in 0..20 {
        cluster.client(CALLER).read().timeout(millis(100)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_call_does_not_wait_for_a_channel_to_a_paused_node() {
    let cluster = Cluster::of_three().await;
    cluster.load(CALLER, Method::Read, 1, 20).await;
    cluster.set(0, Condition::Paused);
    for _ in 0..20 {
        // `tests.Barn` is the fixture's service.
        let client = cluster.mesh.node(CALLER).dynamic("tests.Barn");
        client.call("write", &json!({})).timeout(secs(1)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_are_distributed_by_weight_at_every_load() {
    let remote = [1, 4, 16, 64].map(|callers| (CALLER, Method::Read, callers));
    let more = [(CALLER, Method::Exclusive, 32), (0, Method::Read, 8), (1, Method::Read, 8)];
    for (caller_node, method, callers) in size::cases(remote.into_iter().chain(more)) {
        let cluster = Cluster::start([19, 1, 0], [""; 4]).await;
        let tally = cluster.load(caller_node, method, callers, 3000).await;
        // The range is 5 % plus or minus three standard deviations.
        assert!((0.038..0.062).contains(&tally.share(1)), "{caller_node}, {method:?}, {callers}: {tally:?}");
        assert_eq!((tally.failed, tally.answers[2]), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_instance_gets_few_calls_until_it_is_quick_again() {
    for (caller_node, callers) in size::cases([(CALLER, 1), (CALLER, 16), (0, 4)]) {
        let cluster = Cluster::of_three().await;
        cluster.set(0, Condition::Takes(millis(500)));
        let tally = cluster.load(caller_node, Method::Write, callers, 3000).await;
        assert!(tally.share(0) < 0.045, "{caller_node}, {callers}: {tally:?}");
        cluster.set(0, Condition::Healthy);
        let tally = cluster.load(caller_node, Method::Write, callers, 1000).await;
        assert!(tally.share(0) > 0.2, "{caller_node}, {callers}: {tally:?}");
    }
}

/// Checks that node 0 gets all calls until they queue there, and that further calls spill over to other
/// nodes.
async fn assert_node_0_is_preferred(cluster: &Cluster, caller_node: usize) {
    cluster.load(caller_node, Method::Read, 1, 100).await;
    for callers in [1, 32] {
        assert_eq!(cluster.load(caller_node, Method::Read, callers, 300).await.answers, [300, 0, 0]);
    }
    let tally = cluster.load(caller_node, Method::Exclusive, 40, 1000).await;
    assert!(tally.failed == 0 && (0.3..0.7).contains(&tally.share(0)), "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn the_local_node_is_preferred() {
    assert_node_0_is_preferred(&Cluster::of_three().await, 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_local_zone_is_preferred() {
    assert_node_0_is_preferred(&Cluster::start([1; 3], ["a", "b", "", "a"]).await, CALLER).await;
}

#[tokio::test(start_paused = true)]
async fn a_low_latency_instance_is_preferred() {
    let cluster = Cluster::start([1, 1, 2], [""; 4]).await;
    for far in [1, 2] {
        cluster.mesh.inject(Fault::Link(CALLER, far, Link::with_delay(millis(75)))).await;
    }
    sleep(secs(5)).await;
    assert_node_0_is_preferred(&cluster, CALLER).await;
}

/// A session's first round trip includes the handshake, which a busy host delays.
#[tokio::test(start_paused = true)]
async fn an_instance_that_seemed_far_is_used_again_even_with_few_calls() {
    let cluster = Cluster::of_three().await;
    cluster.mesh.inject(Fault::Link(CALLER, 0, Link::with_delay(millis(75)))).await;
    assert_eq!(cluster.load(CALLER, Method::Read, 1, 3).await.answers[0], 0);
    cluster.mesh.inject(Fault::Link(CALLER, 0, Link::with_delay(millis(1)))).await;
    sleep(secs(1)).await;
    let candidates = cluster.mesh.node(CALLER).candidates::<fixture::BarnClient>("tests.Barn");
    let ranks: Vec<_> = candidates.iter().map(|one| one.rank).collect();
    assert_eq!(ranks, [ranks[0]; 3]);
    let tally = cluster.load(CALLER, Method::Read, 1, 30).await;
    assert!(tally.answers[0] > 0, "{tally:?}");
}

size::also_in_full!(
    a_slow_instance_gets_few_calls_until_it_is_quick_again,
    calls_are_distributed_by_weight_at_every_load,
    failures_that_all_instances_share_eject_none,
    each_kind_of_call_ejects_an_instance_and_a_probe_restores_it,
    few_calls_fail_if_an_instance_fails_fast,
    few_calls_fail_if_an_instance_refuses,
    few_calls_fail_if_an_instance_hangs,
    few_calls_fail_if_an_instance_is_paused
);
