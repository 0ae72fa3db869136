//! Failed attempts are retried if that is safe, within a budget and until the deadline of the call.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use futures_util::future::join_all;
use qmesh::{Config, Context, Node, Outcome, Reason, RestartPolicy};
use qmesh_tests::{
    Background, EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn, watch,
    work::{self, WorkClient},
};
use tokio::time::{Instant, timeout};

const CALLS: u64 = 300;

#[qmesh::service(name = "tests.Risky")]
pub(crate) trait Risky {
    #[idempotent]
    async fn read(&self, cx: &Context) -> String;
    async fn write(&self, cx: &Context) -> String;
}

/// Panics at each call if `panics` is set.
#[derive(Clone, Default)]
struct RiskyService {
    panics: bool,
    /// How many times a handler has run.
    runs: Arc<AtomicU64>,
}

impl RiskyService {
    fn run(&self, cx: &Context) -> String {
        self.runs.fetch_add(1, Relaxed);
        assert!(!self.panics, "{EXPECTED_PANIC}");
        cx.node().to_owned()
    }
}

impl Risky for RiskyService {
    async fn read(&self, cx: &Context) -> String {
        self.run(cx)
    }

    async fn write(&self, cx: &Context) -> String {
        self.run(cx)
    }
}

/// Restarts the service after every panic.
fn always_restart() -> RestartPolicy {
    RestartPolicy {
        intensity: u32::MAX,
        backoff_min: millis(1),
        backoff_max: millis(1),
        ..RestartPolicy::default()
    }
}

async fn risky_node(mesh: &TestMesh, name: &str, risky: &RiskyService) -> Node {
    expect_panics();
    let risky = risky.clone();
    mesh.node(name)
        .serve(RiskyServer::new(move || risky.clone()).restart(always_restart()))
        .start()
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_call_of_unknown_outcome_is_retried_only_if_idempotent() {
    let mesh = TestMesh::new();
    let (bad, good) = (RiskyService { panics: true, ..RiskyService::default() }, RiskyService::default());
    let nodes = [
        risky_node(&mesh, "node-0", &bad).await,
        risky_node(&mesh, "good", &good).await,
        mesh.node("reader").start().await.unwrap(),
        mesh.node("writer").start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    let runs = || bad.runs.load(Relaxed) + good.runs.load(Relaxed);

    let reader = nodes[2].client::<RiskyClient>();
    for _ in 0..CALLS {
        assert_eq!(reader.read().await.unwrap(), "good");
    }
    assert!(runs() > CALLS, "some reads went to the bad instance first");

    let (before, mut unknown) = (runs(), 0);
    let writer = nodes[3].client::<RiskyClient>();
    for _ in 0..CALLS {
        if let Err(failure) = writer.write().await {
            assert_eq!(
                (failure.outcome(), failure.reason()),
                (Outcome::Unknown, Reason::Panicked),
                "{failure}"
            );
            assert_eq!(failure.endpoint(), Some("node-0"), "{failure}");
            unknown += 1;
        }
    }
    assert!(unknown > 0, "some writes went to the bad instance");
    assert_eq!(runs() - before, CALLS, "each write ran exactly once");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_was_not_executed_is_retried_elsewhere_for_any_method() {
    let mesh = TestMesh::new();
    let narrow = mesh.node("node-0").serve(work::server().queue(1)).start().await.unwrap();
    let wide = mesh.node("wide").serve(work::server()).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    let nodes = [narrow, wide, guest];
    watch::converged(&nodes, secs(10)).await;

    // The queue of `narrow` has a single slot, and this call takes it.
    let busy = nodes[0].client::<WorkClient>();
    let busy = spawn(async move { busy.add(1, 5_000).await });
    tokio::time::sleep(millis(10)).await;
    let client = nodes[2].client::<WorkClient>();
    let start = Instant::now();
    let calls = (0..20).map(|_| client.add(1, 0).timeout(secs(4)));
    let mut sums: Vec<_> = join_all(calls).await.into_iter().map(|sum| sum.unwrap()).collect();
    sums.sort_unstable();
    assert_eq!(sums, (1..=20).collect::<Vec<_>>(), "each call ran once, on `wide`");
    assert!(start.elapsed() < secs(3), "{:?}", start.elapsed());
    assert!(nodes[2].counts().retries > 0, "some calls were rejected by `narrow` first");
    assert_eq!(busy.await.unwrap().unwrap(), 1);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_budget_limits_the_retries() {
    let mesh = TestMesh::new();
    let bad = RiskyService { panics: true, ..RiskyService::default() };
    let mut config = Config::default();
    config.retry_share = 0.1;
    config.retries_per_second = 1;
    let nodes = [
        risky_node(&mesh, "node-0", &bad).await,
        risky_node(&mesh, "also-bad", &bad).await,
        mesh.node("guest").config(config).start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    // Wait for a duplicate session to close, in case both nodes dialled. A call on that session would not be
    // sent, and would count as a retry.
    tokio::time::sleep(secs(1)).await;
    let client = nodes[2].client::<RiskyClient>();
    for _ in 0..CALLS {
        let failure = client.read().timeout(secs(5)).await.unwrap_err();
        assert_eq!(failure.outcome(), Outcome::Unknown, "{failure}");
    }
    // The budget is a tenth of the calls, plus one retry per second over a window of ten seconds.
    let (retries, bound) = (nodes[2].counts().retries, CALLS / 10 + 10 + 10);
    assert!((1..=bound).contains(&retries), "{retries} retries; the budget grants {bound}");
    assert_eq!(bad.runs.load(Relaxed), CALLS + retries, "each attempt ran once");
    for number in 0..CALLS {
        let caller = qmesh::Caller::outside(&format!("c{number}")).unwrap();
        qmesh::ServiceClient::on_behalf_of(&client, &caller).read().timeout(secs(5)).await.unwrap_err();
    }
    let delegated = nodes[2].counts().retries - retries;
    assert!(delegated < CALLS / 2, "{delegated} retries; calls on behalf of clients share the budget");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_an_endpoint_until_its_deadline() {
    let mesh = TestMesh::new();
    let seed_node = mesh.node("node-0").start().await.unwrap();
    let client = seed_node.client::<WorkClient>();
    let start = Instant::now();
    let failure = client.whoami().timeout(secs(3)).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint), "{failure}");
    assert!((secs(3)..millis(3100)).contains(&start.elapsed()), "{:?}", start.elapsed());

    let waiting = spawn(async move { client.whoami().timeout(secs(30)).await });
    tokio::time::sleep(secs(5)).await;
    let late = mesh.node("late").serve(work::server()).start().await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), "late");
    TestMesh::shut_down([late, seed_node]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_drains_under_load_fails_no_call() {
    let mesh = TestMesh::new();
    let seed_node = mesh.node("node-0").start().await.unwrap();
    let serve = async |name: &str| mesh.node(name).serve(work::server()).start().await.unwrap();
    let staying_nodes = [serve("one").await, serve("two").await];
    let guest = mesh.node("guest").start().await.unwrap();
    let client = guest.client::<WorkClient>();
    // The load mixes idempotent `&self` calls and non-idempotent `&mut self` calls. No call may fail, because
    // a draining node either rejects a call without executing it, or finishes it.
    let alternator = Arc::new(AtomicBool::new(false));
    let load = Background::start(32, millis(1), move || {
        let (client, idempotent) = (client.clone(), alternator.fetch_xor(true, Relaxed));
        async move {
            if idempotent { client.pause(20).await } else { client.add(1, 1).await.map(|_| String::new()) }
        }
    });
    for round in 0..5 {
        let name = format!("drains-{round}");
        let draining_node = serve(&name).await;
        load.wait_until_served_by(&name).await;
        timeout(secs(5), draining_node.shutdown()).await.expect("a drain ends");
        watch::until(&guest, secs(1), "the node has left", |view| view.nodes().all(|node| node.name != name))
            .await;
        load.wait_for_answers(100).await;
    }
    let tally = load.stop().await;
    println!("5 drains: {} calls", tally.answered());
    tally.assert_no_failure();
    TestMesh::shut_down(staying_nodes.into_iter().chain([guest, seed_node])).await;
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_endpoint_fails_no_call() {
    let mesh = TestMesh::new();
    let seed_node = mesh.node("node-0").start().await.unwrap();
    // The node `guest` knows both endpoints through gossip, but cannot reach the node `behind`.
    mesh.network.cut("guest", "behind");
    let serve = async |name: &str| mesh.node(name).serve(work::server()).start().await.unwrap();
    let nodes =
        [seed_node, serve("near").await, serve("behind").await, mesh.node("guest").start().await.unwrap()];
    watch::endpoints(&nodes[3], "tests.Work", 2).await;
    let client = nodes[3].client::<WorkClient>();
    for _ in 0..50 {
        let start = Instant::now();
        assert_eq!(client.whoami().timeout(secs(2)).await.unwrap(), "near");
        assert!(start.elapsed() < millis(1_500), "{:?}", start.elapsed());
        tokio::time::sleep(millis(50)).await;
    }
    TestMesh::shut_down(nodes).await;
}
