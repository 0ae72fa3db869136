//! A service that is warming up accepts no calls, and clients do not pick it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use qmesh::{
    Node, NodeRef, Outcome, Reason, Receiver, RestartPolicy, Rules, Server, ServiceClient,
    diagnostics::ActorState, directory::NodeState, server::WarmUp,
};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn,
    stranger::{self, Stranger, frame, kind, open_request, read_frame},
    watch,
    work::{self, WorkClient},
};
use tokio::time::{Instant, sleep};

#[qmesh::service(name = "tests.Cache")]
pub(crate) trait Cache {
    async fn node(&self, cx: &qmesh::Context) -> String;
    async fn list(&self) -> Receiver<u64>;
    #[oneway]
    async fn note(&self);
    /// Panics.
    async fn fall(&mut self);
}

struct CacheService;

impl Cache for CacheService {
    async fn node(&self, cx: &qmesh::Context) -> String {
        cx.node().to_owned()
    }

    async fn list(&self) -> Receiver<u64> {
        let (sender, receiver) = qmesh::stream(1);
        sender.finish();
        receiver
    }

    async fn note(&self) {}

    async fn fall(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }
}

/// A cache that warms up for `time`.
fn warming_server(time: Duration) -> Server<CacheContract, CacheService> {
    CacheServer::new(|| CacheService).ready_when(move |_| async move {
        sleep(time).await;
        Ok::<_, String>(())
    })
}

fn state(node: &Node) -> (ActorState, u64) {
    let tree = node.tree();
    let service = tree.iter().find(|actor| actor.path == "node/service/tests.Cache").unwrap();
    (service.state, service.restarts)
}

fn announced(node: &Node) -> Vec<String> {
    let snapshot = node.directory().snapshot();
    let record = snapshot.node(node.id()).unwrap();
    assert_eq!(record.state, NodeState::Ready);
    record.services.iter().map(|service| service.name.clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_service_is_in_no_directory_until_it_is_warm() {
    let mesh = TestMesh::new();
    let start = Instant::now();
    let host =
        mesh.node("node-0").serve(warming_server(secs(3))).serve(work::server()).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 1).await;
    assert!(start.elapsed() < secs(3), "the node starts without waiting for the warm-up");
    assert_eq!(guest.client::<WorkClient>().whoami().await.unwrap(), "node-0");
    assert_eq!((announced(&host), state(&host)), (vec!["tests.Work".to_owned()], (ActorState::Warming, 0)));
    let service = host.services().into_iter().find(|service| service.name == "tests.Cache").unwrap();
    assert_eq!((service.nodes.len(), service.warming), (0, vec!["node-0".to_owned()]));

    // A peer that opens a channel to the service anyway is refused.
    // A `Stranger` is a test peer that sends hand-written frames. `introduce` opens its session.
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (session, _control) = stranger.introduce("tests").await.unwrap();
    let request = open_request("tests.Cache", "msgpack", &[("node", "node() -> String")]);
    let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
    let (refused, why) = read_frame(&mut channel).await.unwrap().unwrap();
    assert_eq!(refused, kind::REFUSED);
    assert!(String::from_utf8_lossy(&why).contains("tests.Cache is warming up on node-0"));

    // Callers wait, on the same node and on another node.
    let calls = [&host, &guest].map(|node| {
        let (cache, node) = (node.client::<CacheClient>(), node.clone());
        spawn(async move {
            let json = serde_json::json!({});
            let by_name = node.call_json("tests.Cache", "node", &json, secs(10));
            let (called, listed, noted, by_name) =
                tokio::join!(cache.node(), cache.list(), cache.note(), by_name);
            assert_eq!(called.unwrap(), "node-0");
            listed.unwrap();
            noted.unwrap();
            assert_eq!(by_name.unwrap(), "node-0");
        })
    });
    for call in calls {
        call.await.unwrap();
        assert!(start.elapsed() >= secs(3), "{:?}", start.elapsed());
    }
    assert_eq!((announced(&host).len(), state(&host)), (2, (ActorState::Running, 0)));
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_ready_once_its_services_are_warm() {
    let mesh = TestMesh::new();
    let host =
        mesh.node("node-0").serve(warming_server(secs(3))).serve(work::server()).start().await.unwrap();
    host.ready().await.unwrap();
    assert_eq!(announced(&host).len(), 2);

    let late = mesh.node("late").serve(warming_server(secs(1000))).start().await.unwrap();
    let (ready, ()) = tokio::join!(late.ready(), late.shutdown());
    assert_eq!(ready.unwrap_err().detail(), "this node has stopped");

    let failing =
        CacheServer::new(|| CacheService).ready_when(|_| async { Err::<(), _>("no data".to_owned()) });
    let limited = RestartPolicy { intensity: 5, ..RestartPolicy::default() };
    let broken = mesh.node("broken").serve(failing.restart(limited)).start().await.unwrap();
    assert_eq!(broken.ready().await.unwrap_err().detail(), "tests.Cache failed too often");
    TestMesh::shut_down([host, broken]).await;
}

#[tokio::test(start_paused = true)]
async fn calls_go_elsewhere_while_a_service_warms_up() {
    let mesh = TestMesh::new();
    let host = mesh.node("node-0").serve(CacheServer::new(|| CacheService)).start().await.unwrap();
    let other = mesh.node("other").serve(warming_server(secs(100))).start().await.unwrap();
    watch::endpoints(&other, "tests.Cache", 1).await;
    assert_eq!(other.client::<CacheClient>().node().await.unwrap(), "node-0");
    TestMesh::shut_down([host, other]).await;
}

#[tokio::test(start_paused = true)]
async fn a_warm_up_may_call_services_and_is_retried_when_it_fails() {
    expect_panics();
    let (mesh, tries) = (TestMesh::new(), Arc::new(AtomicU64::new(0)));
    let counted = Arc::clone(&tries);
    let warm_up = move |with: WarmUp| {
        let number = counted.fetch_add(1, Relaxed);
        async move {
            assert!(number != 0, "{EXPECTED_PANIC}");
            let served_by =
                with.client::<WorkClient>().whoami().await.map_err(|failure| failure.to_string())?;
            if number == 1 { Err(format!("only {served_by} is there")) } else { Ok(()) }
        }
    };
    let server = CacheServer::new(|| CacheService).ready_when(warm_up);
    let host = mesh.node("node-0").serve(server).serve(work::server()).start().await.unwrap();
    assert_eq!(host.client::<CacheClient>().node().await.unwrap(), "node-0");
    assert_eq!((tries.load(Relaxed), state(&host)), (3, (ActorState::Running, 2)));
    let tree = host.tree();
    let service = tree.iter().find(|actor| actor.path == "node/service/tests.Cache").unwrap();
    assert_eq!(service.last_failure.as_deref(), Some("its warm-up failed: only node-0 is there"));
    TestMesh::shut_down([host]).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_whose_warm_up_keeps_failing_fails_permanently() {
    let mesh = TestMesh::new();
    let policy = RestartPolicy { intensity: 2, ..RestartPolicy::default() };
    let server =
        CacheServer::new(|| CacheService).ready_when(|_| async { Err("no database") }).restart(policy);
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    sleep(secs(1)).await;
    assert_eq!((announced(&host), state(&host)), (vec![], (ActorState::Failed, 2)));
    let failure = host.client::<CacheClient>().node().timeout(millis(100)).await.unwrap_err();
    assert_eq!(failure.outcome(), Outcome::NotSent, "{failure}");
    TestMesh::shut_down([host]).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_panics_warms_up_again() {
    expect_panics();
    let mesh = TestMesh::new();
    let host = mesh.node("node-0").serve(warming_server(secs(3))).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    let cache = guest.client::<CacheClient>();
    cache.node().await.unwrap();
    assert_eq!(cache.fall().await.unwrap_err().outcome(), Outcome::Unknown);
    let panicked_at = Instant::now();
    // The call uses the open channel, and waits there.
    assert_eq!(cache.node().await.unwrap(), "node-0");
    assert!(panicked_at.elapsed() >= secs(3), "{:?}", panicked_at.elapsed());
    cache.fall().await.unwrap_err();
    watch::endpoints(&guest, "tests.Cache", 0).await;
    assert_eq!(state(&host), (ActorState::Warming, 2));
    watch::endpoints(&guest, "tests.Cache", 1).await;
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_cancels_a_warm_up() {
    let (mesh, alive) = (TestMesh::new(), Arc::new(()));
    let held = Arc::clone(&alive);
    let server = CacheServer::new(|| CacheService).ready_when(move |_| {
        let held = Arc::clone(&held);
        async move {
            sleep(secs(1000)).await;
            drop(held);
            Ok::<_, String>(())
        }
    });
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    sleep(secs(1)).await;
    assert_eq!(Arc::strong_count(&alive), 3, "the test, the hook and the warm-up each hold a reference");
    let start = Instant::now();
    TestMesh::shut_down([host]).await;
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());
    sleep(millis(10)).await;
    assert_eq!(Arc::strong_count(&alive), 1);
}

/// A cache whose warm-up takes three seconds, and fails until `is_up` is set.
fn failing_server(is_up: &Arc<AtomicBool>) -> Server<CacheContract, CacheService> {
    let is_up = Arc::clone(is_up);
    CacheServer::new(|| CacheService).ready_when(move |_| {
        let is_up = Arc::clone(&is_up);
        async move {
            sleep(secs(3)).await;
            if is_up.load(Relaxed) { Ok(()) } else { Err("db.internal\nis down") }
        }
    })
}

/// Checks what all kinds of callers on these nodes learn.
async fn assert_callers_learn(nodes: &[Node], expected: &str) {
    for node in nodes {
        let cache = node.client::<CacheClient>();
        let by_name = node.dynamic("tests.Cache").call("node", &serde_json::json!({})).fail_fast().await;
        for failure in [
            cache.node().timeout(millis(10)).await.unwrap_err(),
            cache.at("node-0").node().fail_fast().await.unwrap_err(),
            cache.by_key("ada").note().fail_fast().await.unwrap_err(),
            cache.list().fail_fast().await.unwrap_err(),
            by_name.unwrap_err().failure().unwrap().clone(),
        ] {
            assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint));
            assert_eq!(failure.detail(), expected, "on {}", node.name());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn callers_learn_why_a_service_cannot_start() {
    let is_up = Arc::default();
    let nodes = TestMesh::new().host_and_guest(|host| host.serve(failing_server(&is_up))).await;
    assert_callers_learn(&nodes, "tests.Cache on node-0 is still starting").await;
    sleep(secs(4)).await;
    let expected = "tests.Cache on node-0 cannot start: its warm-up failed: db.internal is down";
    assert_callers_learn(&nodes, expected).await;

    let referred = nodes[0].remote::<CacheClient>().unwrap().client(&nodes[1]);
    let failure = referred.node().timeout(secs(1)).await.unwrap_err();
    assert!(failure.detail().ends_with(expected), "{failure}");
    // `qmesh call` first asks its node for the service's methods, as this does.
    assert_eq!(NodeRef::from(&nodes[1]).describe("tests.Cache").await.unwrap_err().detail(), expected);

    is_up.store(true, Relaxed);
    nodes[1].client::<CacheClient>().node().await.unwrap();
    assert!(nodes[1].directory().snapshot().unready("tests.Cache").is_empty());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn callers_learn_why_a_service_was_given_up_until_it_is_stopped() {
    let nodes = TestMesh::new().host_and_guest(|host| host).await;
    let never = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    let served = nodes[0].serve(failing_server(&Arc::default()).restart(never)).await.unwrap();
    sleep(secs(4)).await;
    let expected = "tests.Cache on node-0 failed too often and is no longer restarted: its warm-up failed: \
                    db.internal is down";
    assert_callers_learn(&nodes, expected).await;
    served.stop().await;
    sleep(secs(1)).await;
    let failure = nodes[1].client::<CacheClient>().node().fail_fast().await.unwrap_err();
    assert!(failure.detail().starts_with("no node serves tests.Cache"), "{failure}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_restricted_service_stays_on_its_node() {
    let rules = || Rules::new().allow(["*"], ["*"]).unwrap();
    for has_own_rules in [true, false] {
        let server = failing_server(&Arc::default());
        let server = if has_own_rules { server.authorize_by(rules()) } else { server };
        let nodes = TestMesh::new().host_and_guest(|host| host.serve(server)).await;
        sleep(secs(4)).await;
        if !has_own_rules {
            nodes[0].authorize_by(rules());
            sleep(millis(500)).await;
        }
        assert_callers_learn(&nodes, "tests.Cache on node-0 cannot start; the log of node-0 says why").await;
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_call_learns_why_the_factory_fails_after_a_panic() {
    expect_panics();
    let tries = AtomicU64::new(0);
    let server = CacheServer::try_new(move || match tries.fetch_add(1, Relaxed) {
        0 => Ok(CacheService),
        _ => Err("the disk is full"),
    });
    let host = TestMesh::new().node("node-0").serve(server).start().await.unwrap();
    let cache = host.client::<CacheClient>();
    let (_fell, queued) = tokio::join!(biased; cache.fall(), cache.node());
    let failure = queued.unwrap_err();
    assert!(failure.detail().contains("tests.Cache on node-0 cannot start: the disk is full"), "{failure}");
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn callers_learn_why_an_entity_cannot_start() {
    for policy in [RestartPolicy::default(), RestartPolicy::forever()] {
        let fails = async |_: &mut CacheService, _: &qmesh::Context| Err::<(), _>("the disk is full");
        let server = CacheServer::per_key(|_| CacheService).started(fails).restart(policy);
        let nodes = TestMesh::new().host_and_guest(|host| host.serve(server)).await;
        for node in &nodes {
            let failure = node.client::<CacheClient>().by_key("ada").node().await.unwrap_err();
            let detail = failure.detail();
            assert!(
                detail.contains("`ada` could not start") && detail.contains("the disk is full"),
                "{failure}"
            );
        }
        TestMesh::shut_down(nodes).await;
    }
}
