//! Calls that handlers make. They inherit the deadline, the depth and the retry budget of the call
//! that the handler serves.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use qmesh::{CallError, Config, Context, Failure, Node, Outcome, Reason, Receiver, RestartPolicy, stream};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn, watch, work};
use tokio::time::{Instant, sleep, timeout};
use tower::layer::util::Identity;

/// `Ping` and `Pong` call each other, so that every call goes from one node to the other.
#[qmesh::service(name = "tests.Ping")]
pub(crate) trait Ping {
    /// Makes a chain of `below` nested calls. [`Last`] sets the behaviour of the last handler. Returns the
    /// time that each handler had left, innermost first.
    #[idempotent]
    async fn ping(&self, cx: &Context, below: u32) -> Vec<Duration>;
}

#[qmesh::service(name = "tests.Pong")]
pub(crate) trait Pong {
    #[idempotent]
    async fn pong(&self, cx: &Context, below: u32) -> Vec<Duration>;
}

/// The behaviour of the last handler in a chain.
#[derive(Clone, Copy, Default)]
enum Last {
    #[default]
    Returns,
    Panics,
    Hangs,
}

/// Implements `Ping` and `Pong`, and records what their handlers did.
#[derive(Clone, Default)]
struct Chain {
    last: Last,
    /// How many times the last handler of a chain has run.
    executions_of_last: Arc<AtomicU64>,
    /// How many times any handler has run.
    executions: Arc<AtomicU64>,
    /// Whether the last handler was dropped while it was hanging.
    was_dropped: Arc<AtomicBool>,
    /// The first failure of a nested call.
    failure: Arc<parking_lot::Mutex<Option<Failure>>>,
    /// Whether the services are wrapped in a layer.
    layered: bool,
}

/// Records that it was dropped.
struct DropFlag(Arc<AtomicBool>);

impl Drop for DropFlag {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Chain {
    async fn run_handler(
        &self,
        cx: &Context,
        below: u32,
        next: impl Future<Output = Result<Vec<Duration>, Failure>>,
    ) -> Vec<Duration> {
        self.executions.fetch_add(1, Relaxed);
        let own = cx.remaining().unwrap();
        if below > 0 {
            match next.await {
                Ok(mut remaining) => {
                    remaining.push(own);
                    return remaining;
                }
                Err(failure) => {
                    self.failure.lock().get_or_insert(failure);
                    panic!("{EXPECTED_PANIC}");
                }
            }
        }
        self.executions_of_last.fetch_add(1, Relaxed);
        match self.last {
            Last::Returns => {}
            Last::Panics => panic!("{EXPECTED_PANIC}"),
            Last::Hangs => {
                let _dropped = DropFlag(Arc::clone(&self.was_dropped));
                std::future::pending().await
            }
        }
        vec![own]
    }
}

impl Ping for Chain {
    async fn ping(&self, cx: &Context, below: u32) -> Vec<Duration> {
        let pong = cx.client::<PongClient>();
        let next = async { pong.pong(below - 1).timeout(secs(60)).await };
        self.run_handler(cx, below, next).await
    }
}

impl Pong for Chain {
    async fn pong(&self, cx: &Context, below: u32) -> Vec<Duration> {
        let ping = cx.client::<PingClient>();
        let next = async { ping.ping(below - 1).await };
        self.run_handler(cx, below, next).await
    }
}

/// Starts two nodes that call each other, and a node named `guest` that makes the first call.
async fn start_nodes(mesh: &TestMesh, chain: &Chain) -> Vec<Node> {
    expect_panics();
    let mut config = Config::default();
    // Make the node's retry rate too high to matter, since these tests are about the retry limit of a call
    // tree (a call together with all of its nested calls).
    config.retries_per_second = 1_000_000;
    let restart = RestartPolicy {
        intensity: u32::MAX,
        backoff_min: millis(1),
        backoff_max: millis(1),
        ..RestartPolicy::default()
    };
    let mut nodes = Vec::new();
    // Start second instances, because a panic is retried only on another instance.
    let second_instances = matches!(chain.last, Last::Panics).then_some(["second-ping", "second-pong"]);
    for name in ["node-0", "pong", "guest"].into_iter().chain(second_instances.into_iter().flatten()) {
        let (one, other) = (chain.clone(), chain.clone());
        let ping = PingServer::new(move || one.clone()).restart(restart);
        let pong = PongServer::new(move || other.clone()).restart(restart);
        let (ping, pong) = match chain.layered {
            true => (ping.layer(Identity::new()), pong.layer(Identity::new())),
            false => (ping, pong),
        };
        let node = mesh.node(name).config(config.clone());
        let node = match name {
            "guest" => node,
            "pong" | "second-pong" => node.serve(pong),
            _ => node.serve(ping),
        };
        nodes.push(node.start().await.unwrap());
    }
    watch::converged(&nodes, secs(10)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn nested_calls_inherit_the_deadline() {
    let mesh = TestMesh::new();
    let chain = Chain::default();
    let nodes = start_nodes(&mesh, &chain).await;
    let remaining = nodes[2].client::<PingClient>().ping(4).timeout(millis(700)).await.unwrap();
    assert_eq!(remaining.len(), 5);
    assert!(remaining.iter().all(|left| *left <= millis(700)), "{remaining:?}");
    assert!(remaining.is_sorted(), "each nested call has less time: {remaining:?}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_call_cancels_its_nested_calls() {
    let mesh = TestMesh::new();
    let chain = Chain { last: Last::Hangs, ..Chain::default() };
    let nodes = start_nodes(&mesh, &chain).await;
    let client = nodes[2].client::<PingClient>();
    let call = spawn(async move { client.ping(3).await });
    watch::within(secs(5), "the last handler runs", || chain.executions_of_last.load(Relaxed) == 1).await;
    call.abort();
    watch::within(millis(100), "the last handler is dropped", || chain.was_dropped.load(Relaxed)).await;
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn retries_of_nested_calls_do_not_multiply() {
    for layered in [false, true] {
        let mesh = TestMesh::new();
        let chain = Chain { last: Last::Panics, layered, ..Chain::default() };
        let nodes = start_nodes(&mesh, &chain).await;
        let failure = nodes[2].client::<PingClient>().ping(4).retries(3).timeout(secs(60)).await.unwrap_err();
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Panicked), "{failure}");
        let deepest = chain.failure.lock().take().unwrap();
        assert!(deepest.detail().contains("call tree"), "{deepest}");
        let last = chain.executions_of_last.swap(0, Relaxed);
        // Without a limit for the tree, five nested calls that each retry once would run the last handler 32
        // times.
        assert!((2..=4).contains(&last), "one attempt and at most three repeats: {last}");

        // The default allows 16 retries in a call tree.
        nodes[2].client::<PingClient>().ping(4).timeout(secs(60)).await.unwrap_err();
        let last = chain.executions_of_last.load(Relaxed);
        assert!((5..=17).contains(&last), "{last}");
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn services_that_call_each_other_in_a_cycle_are_stopped() {
    let mesh = TestMesh::new();
    let chain = Chain::default();
    let nodes = start_nodes(&mesh, &chain).await;
    nodes[2].client::<PingClient>().ping(u32::MAX).retries(0).await.unwrap_err();
    let failure = chain.failure.lock().clone().unwrap();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::TooManyHops), "{failure}");
    assert_eq!(chain.executions.load(Relaxed), 33, "the first call and 32 nested calls");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn work_that_ran_although_it_was_cancelled_is_counted() {
    let mesh = TestMesh::new();
    let server = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    let nodes = [server, guest];
    watch::converged(&nodes, secs(10)).await;
    let client = nodes[1].client::<work::WorkClient>();
    assert!(timeout(millis(100), client.add(1, 500)).await.is_err());
    sleep(millis(50)).await;
    assert_eq!(nodes[0].counts().ran_cancelled, 0, "the handler is still running");
    sleep(secs(1)).await;
    assert_eq!(nodes[0].counts().ran_cancelled, 1);
    assert_eq!(client.add(0, 0).await.unwrap(), 1, "the cancelled call ran");
    TestMesh::shut_down(nodes).await;
}

#[qmesh::service(name = "tests.Pump")]
pub(crate) trait Pump {
    /// Calls `Well::fill` with a stream that never ends.
    async fn pump(&mut self, cx: &Context);
}

#[qmesh::service(name = "tests.Well")]
pub(crate) trait Well {
    /// Holds the stream, and never answers.
    async fn fill(&self, cx: &Context, drops: Receiver<u64>) -> u64;
}

/// Implements `Pump` and `Well`. Records the duration and the failure of the call to `fill`, and the time
/// that its handler had left.
#[derive(Clone, Default)]
struct UploadRecorder {
    duration_and_failure: Arc<parking_lot::Mutex<Option<(Duration, Failure)>>>,
    time_left: Arc<parking_lot::Mutex<Option<Duration>>>,
    was_dropped: Arc<AtomicBool>,
}

impl Pump for UploadRecorder {
    async fn pump(&mut self, cx: &Context) {
        let start = Instant::now();
        let (_open, drops) = stream(1);
        let failure = cx.client::<WellClient>().fill(drops).timeout(secs(60)).await.unwrap_err();
        *self.duration_and_failure.lock() = Some((start.elapsed(), failure));
    }
}

impl Well for UploadRecorder {
    async fn fill(&self, cx: &Context, drops: Receiver<u64>) -> u64 {
        let _open = drops;
        *self.time_left.lock() = cx.remaining();
        let _dropped = DropFlag(Arc::clone(&self.was_dropped));
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn a_nested_upload_times_out_before_the_outer_call() {
    for is_local in [true, false] {
        let mesh = TestMesh::new();
        let recorder = UploadRecorder::default();
        let (pump, well) = (recorder.clone(), recorder.clone());
        let (pump, well) = (PumpServer::new(move || pump.clone()), WellServer::new(move || well.clone()));
        let (mut host, mut other) = (mesh.node("node-0").serve(pump), mesh.node("other"));
        if is_local {
            host = host.serve(well);
        } else {
            other = other.serve(well);
        }
        let nodes = [host.start().await.unwrap(), other.start().await.unwrap()];
        watch::converged(&nodes, secs(10)).await;
        nodes[1].client::<PumpClient>().pump().timeout(millis(500)).await.unwrap();
        let (after, failure) = recorder.duration_and_failure.lock().clone().unwrap();
        let outcome_and_reason = (failure.outcome(), failure.reason());
        assert_eq!(outcome_and_reason, (Outcome::Unknown, Reason::DeadlineExceeded), "{failure}");
        assert!((millis(450)..millis(500)).contains(&after), "{after:?}");
        assert!(
            recorder.time_left.lock().is_some_and(|time_left| time_left <= millis(500)),
            "the handler of `fill` inherits the deadline"
        );
        watch::within(millis(100), "the handler of `fill` is dropped", || recorder.was_dropped.load(Relaxed))
            .await;
        TestMesh::shut_down(nodes).await;
    }
}

#[qmesh::service(name = "tests.Mirror")]
pub(crate) trait Mirror {
    /// Calls the method `method` of its own service, while it has exclusive access.
    async fn alone(&mut self, cx: &Context, method: String) -> Result<u64, Failure>;
    /// Like `alone`, with shared access.
    async fn beside(&self, cx: &Context, method: String) -> Result<u64, Failure>;
    async fn count(&self) -> u64;
    async fn add(&mut self) -> u64;
    #[oneway]
    async fn note(&mut self);
}

struct MirrorService;

/// Calls the method `method` of the same service.
async fn call_own_service(cx: &Context, method: &str) -> Result<u64, Failure> {
    let own = cx.client::<MirrorClient>();
    match method {
        "count" => own.count().await,
        "add" => own.add().await,
        _ => own.note().await.map(|()| 0),
    }
}

impl Mirror for MirrorService {
    async fn alone(&mut self, cx: &Context, method: String) -> Result<u64, Failure> {
        call_own_service(cx, &method).await
    }

    async fn beside(&self, cx: &Context, method: String) -> Result<u64, Failure> {
        call_own_service(cx, &method).await
    }

    async fn count(&self) -> u64 {
        1
    }

    async fn add(&mut self) -> u64 {
        2
    }

    async fn note(&mut self) {}
}

#[tokio::test(start_paused = true)]
async fn a_call_that_would_deadlock_its_own_service_fails_immediately() {
    let mesh = TestMesh::new();
    let host = mesh.node("node-0").serve(MirrorServer::new(|| MirrorService)).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Mirror", 1).await;
    for node in [&host, &guest] {
        let (mirror, start) = (node.client::<MirrorClient>(), Instant::now());
        for (called, calling) in [
            ("count", mirror.alone("count").await),
            ("add", mirror.alone("add").await),
            ("add", mirror.beside("add").await),
        ] {
            let CallError::Service(failure) = calling.unwrap_err() else {
                panic!("expected the handler's own error")
            };
            assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::TooManyHops));
            let expected_detail = format!("waits for tests.Mirror/{called}, which cannot start before");
            assert!(failure.detail().contains(&expected_detail), "{failure}");
        }
        assert_eq!(mirror.beside("count").await, Ok(1), "two `&self` calls may overlap");
        assert_eq!(mirror.alone("note").await, Ok(0), "a one-way send does not wait for its handler");
        assert!(start.elapsed() < millis(500), "{:?}", start.elapsed());
    }
    TestMesh::shut_down([host, guest]).await;
}

#[qmesh::service(name = "tests.Booking")]
pub(crate) trait Booking {
    /// Works for a second, and then calls `Refunds` in each way, first plainly and then detached.
    async fn book(&mut self, cx: &Context);
    /// Calls itself through detached calls until one fails.
    async fn recurse(&self, cx: &Context) -> (u32, Reason);
}

#[qmesh::service(name = "tests.Refunds")]
pub(crate) trait Refunds {
    /// Returns its remaining seconds.
    async fn refund(&self, cx: &Context) -> u64;
    async fn refund_all(&self, cx: &Context) -> Receiver<u64>;
}

/// Implements `Booking` and `Refunds`. Records the results of the calls of `book`.
#[derive(Clone, Default)]
struct Agency(Arc<parking_lot::Mutex<Vec<Result<(), Reason>>>>);

impl Booking for Agency {
    async fn book(&mut self, cx: &Context) {
        sleep(secs(1)).await;
        let (typed, dynamic) = (cx.client::<RefundsClient>(), cx.node_ref().dynamic("tests.Refunds"));
        let by_name = || dynamic.call("refund", &serde_json::json!({})).timeout(secs(60));
        let failure_of = |error: CallError<_>| error.failure().unwrap().clone();
        let results = [
            typed.refund().await.map(drop),
            typed.refund_all().await.map(drop),
            by_name().await.map(drop).map_err(failure_of),
            typed.refund().timeout(secs(60)).detached().await.map(|left| assert!(left >= 59)),
            typed.refund_all().detached().await.map(drop),
            by_name().detached().await.map(|left| assert!(left.as_u64() >= Some(59))).map_err(failure_of),
        ];
        self.0.lock().extend(results.map(|result| result.map_err(|failure| failure.reason())));
    }

    async fn recurse(&self, cx: &Context) -> (u32, Reason) {
        match cx.client::<BookingClient>().recurse().detached().await {
            Ok((depth, reason)) => (depth + 1, reason),
            Err(failure) => (0, failure.reason()),
        }
    }
}

impl Refunds for Agency {
    async fn refund(&self, cx: &Context) -> u64 {
        cx.remaining().unwrap().as_secs()
    }

    async fn refund_all(&self, _cx: &Context) -> Receiver<u64> {
        let (sender, receiver) = stream(1);
        sender.finish();
        receiver
    }
}

#[tokio::test(start_paused = true)]
async fn a_detached_call_outlives_the_deadline_but_keeps_the_hop_limit() {
    let (mesh, agency) = (TestMesh::new(), Agency::default());
    let served = agency.clone();
    let host = mesh.node("node-0").serve(BookingServer::new(move || served.clone())).start().await.unwrap();
    let other = mesh.node("other").serve(RefundsServer::new(Agency::default)).start().await.unwrap();
    let nodes = [host, other];
    watch::converged(&nodes, secs(10)).await;
    let booking = nodes[0].client::<BookingClient>();
    booking.book().timeout(millis(100)).await.unwrap_err();
    watch::within(secs(2), "the handler has finished", || !agency.0.lock().is_empty()).await;
    assert_eq!(*agency.0.lock(), [[Err(Reason::DeadlineExceeded); 3], [Ok(()); 3]].concat());
    assert_eq!(booking.recurse().await, Ok((32, Reason::TooManyHops)));
    TestMesh::shut_down(nodes).await;
}
