//! A service under load that panics on every tenth call.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{Failure, Node, Outcome, Reason, RestartPolicy};
use qmesh_tests::{
    Background, EXPECTED_PANIC, Tally, TestMesh, expect_panics, millis, secs, spawn, watch, work,
};

const CALLERS: u64 = 64;
const CALLS_EACH: u64 = 10;
const CALLS: u64 = CALLERS * CALLS_EACH;

#[qmesh::service(name = "tests.Shaky")]
pub(crate) trait Shaky {
    async fn step(&mut self, number: u64) -> u64;
}

/// Records what the service did, in order and across restarts.
#[derive(Clone, Default)]
struct Log {
    started_calls: Arc<Mutex<Vec<u64>>>,
    factory_calls: Arc<AtomicU64>,
}

struct ShakyService(Log);

impl ShakyService {
    fn new(log: &Log) -> Self {
        log.factory_calls.fetch_add(1, Relaxed);
        Self(log.clone())
    }
}

impl Shaky for ShakyService {
    async fn step(&mut self, number: u64) -> u64 {
        let count = {
            let mut started_calls = self.0.started_calls.lock();
            started_calls.push(number);
            started_calls.len()
        };
        assert!(!count.is_multiple_of(10), "{EXPECTED_PANIC}");
        number
    }
}

/// A node with the panicking service and a healthy service (`host`), and a node that calls both (`guest`).
struct Fixture {
    log: Log,
    host: Node,
    guest: Node,
    /// Continuous calls to the healthy service.
    healthy_load: Background,
}

impl Fixture {
    async fn start(restart: RestartPolicy) -> Self {
        expect_panics();
        let mesh = TestMesh::new();
        let log = Log::default();
        let factory_log = log.clone();
        let shaky = ShakyServer::new(move || ShakyService::new(&factory_log)).restart(restart);
        let [host, guest] = mesh.host_and_guest(|host| host.serve(shaky).serve(work::server())).await;
        let client = guest.client::<work::WorkClient>();
        let healthy_load = Background::start(4, millis(1), move || {
            let client = client.clone();
            async move { client.whoami().await }
        });
        healthy_load.wait_for_answers(10).await;
        Self { log, host, guest, healthy_load }
    }

    /// Every caller makes all of its calls at once. Half of the callers are on the serving node, and half are
    /// on the other node.
    async fn call_all_at_once(&self) -> Vec<Result<u64, Failure>> {
        let caller = |caller: u64| {
            let node = if caller.is_multiple_of(2) { &self.guest } else { &self.host };
            let client = node.client::<ShakyClient>();
            spawn(async move {
                let numbers = caller * CALLS_EACH..(caller + 1) * CALLS_EACH;
                join_all(numbers.map(|number| client.step(number).timeout(secs(5)))).await
            })
        };
        let results = join_all((0..CALLERS).map(caller)).await;
        results.into_iter().flat_map(|results| results.unwrap()).collect()
    }

    async fn finish(self) -> Log {
        self.healthy_load.wait_for_answers(100).await;
        self.healthy_load.stop().await.assert_no_failure();
        TestMesh::shut_down([self.guest, self.host]).await;
        self.log
    }
}

fn tally(results: Vec<Result<u64, Failure>>) -> Tally {
    let tally = Tally::default();
    for result in results {
        if let Err(failure) = tally.count(result)
            && failure.outcome() == Outcome::Unknown
        {
            assert_eq!(failure.reason(), Reason::Panicked, "{failure}");
        }
    }
    assert_eq!(tally.total(), CALLS, "every call has an outcome: {tally}");
    tally
}

#[tokio::test(start_paused = true)]
async fn within_its_restart_limit_a_panicking_service_runs_all_queued_calls() {
    let restart = RestartPolicy { intensity: 1000, backoff_max: millis(20), ..RestartPolicy::default() };
    let fixture = Fixture::start(restart).await;
    let tally = tally(fixture.call_all_at_once().await);
    assert_eq!(
        tally.failed(Outcome::Unknown),
        CALLS / 10,
        "only calls that panicked have an unknown outcome: {tally}"
    );
    assert_eq!(tally.answered(), CALLS - CALLS / 10, "{tally}");
    let log = fixture.finish().await;
    let mut started_calls = log.started_calls.lock().clone();
    started_calls.sort_unstable();
    assert!(started_calls.into_iter().eq(0..CALLS), "every call began exactly once");
    assert_eq!(log.factory_calls.load(Relaxed), CALLS / 10 + 1, "the factory ran for each restart");
}

#[tokio::test(start_paused = true)]
async fn beyond_its_restart_limit_a_panicking_service_runs_no_more_queued_calls() {
    let restart = RestartPolicy { intensity: 3, ..RestartPolicy::default() };
    let fixture = Fixture::start(restart).await;
    let tally = tally(fixture.call_all_at_once().await);
    assert_eq!(tally.failed(Outcome::Unknown), 4, "three restarts and the final panic: {tally}");
    assert_eq!(tally.answered(), 36, "{tally}");
    assert_eq!(tally.failed(Outcome::NotExecuted), CALLS - 40, "{tally}");
    watch::endpoints(&fixture.guest, "tests.Shaky", 0).await;
    let log = fixture.finish().await;
    assert_eq!(log.started_calls.lock().len(), 40, "no queued call started");
    assert_eq!(log.factory_calls.load(Relaxed), 4);
}

/// A value that panics when it is encoded, after its first field.
#[derive(Clone, Debug, serde::Deserialize)]
struct Touchy {
    text: String,
}

impl serde::Serialize for Touchy {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let mut fields = serializer.serialize_struct("Touchy", 1)?;
        fields.serialize_field("text", &self.text)?;
        panic!("{EXPECTED_PANIC}");
    }
}

#[qmesh::service(name = "tests.Touchy")]
trait Touching {
    async fn touch(&self) -> Touchy;
    async fn numbers(&self) -> Vec<u64>;
}

struct TouchingService;

impl Touching for TouchingService {
    async fn touch(&self) -> Touchy {
        Touchy { text: "nobody else's".to_owned() }
    }

    async fn numbers(&self) -> Vec<u64> {
        vec![7]
    }
}

#[tokio::test(start_paused = true)]
async fn a_partly_encoded_response_does_not_leak_into_the_next() {
    expect_panics();
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(TouchingServer::new(|| TouchingService))).await;
    let touching = nodes[1].client::<TouchingClient>();
    assert_eq!(touching.touch().await.unwrap_err().reason(), Reason::Panicked);
    assert_eq!(touching.numbers().await.unwrap(), [7]);
    TestMesh::shut_down(nodes).await;
}
