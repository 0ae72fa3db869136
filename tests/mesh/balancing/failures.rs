//! What counts against an instance: occasional failures, uncaught exceptions and broken streams.

use qmesh::{
    Code,
    policy::{CanaryState, Change, Policy},
};
use qmesh_test_support::size;
use qmesh_tests::{millis, secs};
use tokio::time::sleep;

use super::fixture::{CALLER, Cluster, Condition, Method};

async fn findings(cluster: &Cluster) -> Vec<&'static str> {
    cluster.mesh.node(CALLER).diagnose().await.findings.iter().map(|finding| finding.kind).collect()
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_fails_every_third_call_is_ejected_until_it_recovers() {
    for (from, callers) in size::cases([(CALLER, 1), (CALLER, 16), (0, 4)]) {
        let cluster = Cluster::of_three().await;
        let events = cluster.instance_events(from);
        cluster.set(0, Condition::FailsEveryThird);
        let tally = cluster.load(from, Method::Write, callers, 3000).await;
        assert!(tally.failed <= 30, "{from}, {callers}: {tally:?}");
        cluster.set(0, Condition::Healthy);
        sleep(secs(30)).await;
        cluster.load(from, Method::Write, 1, 100).await;
        assert_eq!(events(), ["instance_ejected node-0", "instance_restored node-0"]);
    }
}

#[tokio::test(start_paused = true)]
async fn broken_streams_and_unknown_errors_eject_an_instance_and_are_diagnosed() {
    let [unknown, dropped] = [Code::Unknown, Code::Cancelled].map(Condition::Fails);
    for (from, method, condition) in size::cases([
        (CALLER, Method::Write, unknown),
        (CALLER, Method::ByName, unknown),
        (CALLER, Method::Feed, dropped),
        (CALLER, Method::Feed, Condition::Hangs),
        (CALLER, Method::FeedByName, unknown),
        (0, Method::Feed, Condition::FailsEveryThird),
        (0, Method::FeedByName, dropped),
    ]) {
        let (cluster, case) = (Cluster::of_three().await, format!("{from}, {method:?}, {condition:?}"));
        let events = cluster.instance_events(from);
        cluster.set(0, condition);
        let (tally, found) = (cluster.load(from, method, 1, 400).await, findings(&cluster).await);
        assert!(tally.failed <= 20 && found.contains(&"ejected"), "{case}: {tally:?}, {found:?}");
        assert_eq!(found.contains(&"failing_calls"), condition != Condition::Hangs, "{case}");
        cluster.set(0, Condition::Healthy);
        sleep(secs(15)).await;
        cluster.load(from, method, 1, 60).await;
        assert_eq!(events(), ["instance_ejected node-0", "instance_restored node-0"], "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_end_through_their_caller_or_an_ordinary_error_are_no_failures() {
    let cluster = Cluster::of_three().await;
    for _ in 0..20 {
        let (sender, requests) = qmesh::stream(1);
        let items = cluster.client(CALLER).feed(requests).await.unwrap();
        drop(sender);
        items.collect().await.unwrap_err();
    }
    cluster.set(0, Condition::Fails(Code::NotFound));
    assert!(cluster.load(CALLER, Method::Feed, 1, 200).await.failed > 20);
    assert_eq!(findings(&cluster).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn streams_that_never_end_restore_an_instance() {
    let cluster = Cluster::of_three().await;
    let (events, mut open) = (cluster.instance_events(CALLER), Vec::new());
    cluster.set(0, Condition::Fails(Code::Internal));
    cluster.load(CALLER, Method::Feed, 1, 100).await;
    for _ in 0..60 {
        let (sender, requests) = qmesh::stream(1);
        open.push((sender, cluster.client(CALLER).feed(requests).await.unwrap()));
        sleep(millis(500)).await;
    }
    assert_eq!(events(), ["instance_ejected node-0", "instance_restored node-0"]);
}

#[tokio::test(start_paused = true)]
async fn broken_streams_and_unknown_errors_abort_a_canary() {
    for method in [Method::Write, Method::Feed, Method::FeedByName] {
        let cluster = Cluster::of_three().await;
        let file = "[service.\"tests.Barn\"]\nejection = { enabled = false }\n\
                    canary = { version = \"0\", steps = [25], hold = \"1m\" }";
        let (node, change) = (cluster.mesh.node(CALLER), Change::Apply(Policy::parse(file).unwrap()));
        node.change_policy(cluster.mesh.authority(), &change).await.unwrap();
        cluster.set(0, Condition::Fails(Code::Unknown));
        cluster.load(CALLER, method, 1, 500).await;
        let it = node.policy_status().await.canaries.remove(0);
        let expected = (CanaryState::Aborted, it.canary.calls, 0);
        assert_eq!((it.state, it.canary.failures, it.stable.failures), expected, "{method:?}: {it:?}");
    }
}

size::also_in_full!(
    an_instance_that_fails_every_third_call_is_ejected_until_it_recovers,
    broken_streams_and_unknown_errors_eject_an_instance_and_are_diagnosed
);
