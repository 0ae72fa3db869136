//! Monitors: each termination of a service or an instance is reported once, with its reason.

use qmesh::{
    Node, RestartPolicy, ServiceClient,
    calls::{EndReason, Ended},
    diagnostics::Certainty,
};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh,
    accounts::{self, AccountClient, Store},
    expect_panics, millis, secs, watch,
};
use tokio::time::timeout;

#[qmesh::service(name = "tests.Mortal")]
pub(crate) trait Mortal {
    async fn live(&self) -> u64;
    /// Panics.
    async fn die(&mut self);
}

#[derive(Default)]
struct MortalService;

impl Mortal for MortalService {
    async fn live(&self) -> u64 {
        1
    }

    async fn die(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }
}

fn server() -> qmesh::Server<MortalContract, MortalService> {
    MortalServer::new(MortalService::default)
}

/// Starts a monitoring node without services, and the serving nodes `one` and `two`.
async fn observer_and_two_hosts(mesh: &TestMesh) -> [Node; 3] {
    let observer = mesh.node("node-0").start().await.unwrap();
    let host = async |name| mesh.node(name).serve(server()).start().await.unwrap();
    let nodes = [observer, host("one").await, host("two").await];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

/// Checks a monitor's result: the target that stopped (`what`), the reason, and whether that is certain.
fn assert_ended(ended: &Ended, node: Option<&str>, why: &EndReason, certainty: Certainty) {
    assert_eq!((ended.what.service.as_str(), ended.what.node.as_deref()), ("tests.Mortal", node), "{ended}");
    assert_eq!((&ended.why, ended.certainty), (why, certainty), "{ended}");
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_reported_although_the_instance_restarts() {
    expect_panics();
    let mesh = TestMesh::new();
    let nodes = observer_and_two_hosts(&mesh).await;
    let failed = EndReason::Failed("a handler panicked".to_owned());
    // The second monitor is on the same node as the service.
    for monitoring in [&nodes[0], &nodes[1]] {
        let mortal = monitoring.client::<MortalClient>();
        let (mut one, mut two) = (mortal.at("one").monitor(), mortal.at("two").monitor());
        one.ready().await;
        two.ready().await;
        mortal.at("one").die().await.unwrap_err();
        assert_ended(&one.await, Some("one"), &failed, Certainty::Proven);

        mortal.at("one").live().await.unwrap();
        let mut next = mortal.at("one").monitor();
        next.ready().await;
        timeout(secs(100), &mut next).await.unwrap_err();
        timeout(millis(1), &mut two).await.unwrap_err();
        mortal.at("one").die().await.unwrap_err();
        assert_ended(&next.await, Some("one"), &failed, Certainty::Proven);
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_termination_between_polls_is_reported_later() {
    expect_panics();
    let mesh = TestMesh::new();
    let nodes = observer_and_two_hosts(&mesh).await;
    let mortal = nodes[0].client::<MortalClient>().at("one");
    let mut monitor = mortal.monitor();
    monitor.ready().await;
    for _ in 0..3 {
        // The monitor is not being polled, so it has no request in flight.
        mortal.die().await.unwrap_err();
        mortal.live().await.unwrap();
    }
    let ended = monitor.await;
    assert!(matches!(ended.why, EndReason::Failed(_)), "{ended}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_termination_of_a_node_is_reported_with_its_reason() {
    let mesh = TestMesh::new();
    let [observer, one, two] = observer_and_two_hosts(&mesh).await;
    let mortal = observer.client::<MortalClient>();

    let mut monitor = mortal.at("one").monitor();
    monitor.ready().await;
    let (ended, ()) = tokio::join!(monitor, one.shutdown());
    assert_ended(&ended, Some("one"), &EndReason::Left, Certainty::Proven);

    let mut monitor = mortal.at("two").monitor();
    monitor.ready().await;
    // The node stops as if it had been killed, and restarts before the failure detector notices.
    drop(two);
    let two = TestMesh::start_once_free(|| mesh.node("two").serve(server())).await;
    assert_ended(&monitor.await, Some("two"), &EndReason::Replaced, Certainty::Proven);

    let mut monitor = mortal.at("two").monitor();
    monitor.ready().await;
    drop(two);
    // `Silent` means that the node was declared dead.
    assert_ended(&monitor.await, Some("two"), &EndReason::Silent, Certainty::Presumed);
    observer.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_ends_with_its_last_instance() {
    let mesh = TestMesh::new();
    let [observer, one, two] = observer_and_two_hosts(&mesh).await;
    let mut monitor = observer.client::<MortalClient>().monitor();
    monitor.ready().await;
    one.shutdown().await;
    timeout(secs(5), &mut monitor).await.expect_err("the other instance is still running");
    let (ended, ()) = tokio::join!(monitor, two.shutdown());
    assert_ended(&ended, None, &EndReason::Left, Certainty::Proven);
    observer.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_instance_makes_the_termination_of_a_service_uncertain() {
    let mesh = TestMesh::new();
    let [observer, one, two] = observer_and_two_hosts(&mesh).await;
    let mut monitor = observer.client::<MortalClient>().monitor();
    monitor.ready().await;
    drop(one);
    watch::endpoints(&observer, "tests.Mortal", 1).await;
    let (ended, ()) = tokio::join!(monitor, two.shutdown());
    assert_ended(&ended, None, &EndReason::Silent, Certainty::Presumed);
    observer.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_fails_too_often_is_reported_as_terminated() {
    expect_panics();
    let mesh = TestMesh::new();
    let policy = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    let [host, observer] = mesh.host_and_guest(|host| host.serve(server().restart(policy))).await;
    let mortal = observer.client::<MortalClient>();
    let (mut service, mut instance) = (mortal.monitor(), mortal.at("node-0").monitor());
    service.ready().await;
    instance.ready().await;
    mortal.die().await.unwrap_err();
    let failed = EndReason::Failed("a handler panicked".to_owned());
    assert_ended(&instance.await, Some("node-0"), &failed, Certainty::Proven);
    // `Withdrawn` means that the node no longer offers the service.
    assert_ended(&service.await, None, &EndReason::Withdrawn, Certainty::Proven);
    TestMesh::shut_down([host, observer]).await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_target_is_reported_immediately() {
    let mesh = TestMesh::new();
    let nodes = observer_and_two_hosts(&mesh).await;
    let mortal = nodes[0].client::<MortalClient>();
    let immediate_result = async |client: MortalClient| {
        let mut monitor = client.monitor();
        timeout(millis(100), monitor.ready()).await.unwrap();
        timeout(millis(100), monitor).await.unwrap()
    };
    let not_there = EndReason::NotThere;
    assert_ended(&immediate_result(mortal.at("nobody")).await, Some("nobody"), &not_there, Certainty::Proven);
    assert_ended(&immediate_result(mortal.at("node-0")).await, Some("node-0"), &not_there, Certainty::Proven);
    let unknown = immediate_result(nodes[0].client_named("tests.unknown")).await;
    assert_eq!((unknown.what.service.as_str(), unknown.why), ("tests.unknown", not_there));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_monitor_ends_with_its_own_node() {
    let mesh = TestMesh::new();
    let [observer, one, two] = observer_and_two_hosts(&mesh).await;
    let (remote, local) =
        (observer.client::<MortalClient>().at("one"), one.client::<MortalClient>().at("one"));
    let (mut remote, mut local) = (remote.monitor(), local.monitor());
    remote.ready().await;
    local.ready().await;
    observer.shutdown().await;
    // `Unwatched` means that the monitoring node itself has stopped.
    assert_ended(&remote.await, Some("one"), &EndReason::Unwatched, Certainty::Presumed);
    one.shutdown().await;
    assert_ended(&local.await, Some("one"), &EndReason::Left, Certainty::Proven);
    two.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_termination_of_an_entity_is_reported_with_its_reason() {
    expect_panics();
    let mesh = TestMesh::new();
    let server = accounts::server(&Store::default()).idle_timeout(secs(60));
    let [host, observer] = mesh.host_and_guest(|node| node.serve(server)).await;
    for (node, key) in [(&host, "ada"), (&observer, "bob")] {
        let account = node.client::<AccountClient>().by_key(key);
        let ended = account.monitor().await;
        assert_eq!((ended.why, ended.what.key.as_deref()), (EndReason::NotThere, Some(key)));

        account.pay(1).await.unwrap();
        let mut monitor = account.monitor();
        monitor.ready().await;
        account.fall().await.unwrap_err();
        // The next activation starts before the monitor polls again.
        account.count().await.unwrap();
        let ended = monitor.await;
        assert_eq!(ended.why, EndReason::Failed("a handler panicked".to_owned()));
        assert_eq!(ended.what.to_string(), format!("tests.Account for {key:?} on node-0"));

        let mut monitor = account.monitor();
        monitor.ready().await;
        timeout(secs(30), &mut monitor).await.expect_err("the entity's idle timeout has not passed");
        let ended = timeout(secs(60), monitor).await.unwrap();
        // `PutAway` means that the idle entity was passivated.
        assert_eq!((ended.why, ended.certainty), (EndReason::PutAway, Certainty::Proven));
    }
    TestMesh::shut_down([host, observer]).await;
}
