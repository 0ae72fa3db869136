//! The queue of a service: slots are freed promptly, and calls that are still queued when the node stops
//! never start.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{Config, Failure, Outcome, Reason, ServiceClient as _};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn,
    work::{self, WorkClient},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn a_slot_is_free_as_soon_as_its_call_has_ended() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(|host| host.serve(work::server().queue(2))).await;
    for node in &nodes {
        let client = node.client::<WorkClient>();
        client.whoami().await.unwrap();
        // Each caller has one of the two slots, and makes its next call as soon as the last one is
        // answered.
        let caller = async || {
            for _ in 0..3 {
                client.add(1, 1_000).timeout(secs(10)).await?;
            }
            Ok::<_, Failure>(())
        };
        let (one, other) = tokio::join!(caller(), caller());
        one.unwrap();
        other.unwrap();
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_queued_at_the_drain_timeout_never_start() {
    let mesh = TestMesh::new();
    let mut config = Config::default();
    config.drain_timeout = millis(2_500);
    let [host, guest] = mesh.host_and_guest(|host| host.config(config).serve(work::server())).await;
    let client = guest.client::<WorkClient>();
    client.whoami().await.unwrap();
    let calls = join_all((0..10).map(|_| client.add(1, 2_000).timeout(secs(30))));
    let calls = spawn(calls);
    sleep(millis(100)).await;
    host.shutdown().await;
    let mut outcomes = [0; 2];
    let mut ran = 0;
    for call in calls.await.unwrap() {
        match call {
            Ok(_) => ran += 1,
            Err(failure) => match failure.outcome() {
                Outcome::Unknown => outcomes[0] += 1,
                _ => outcomes[1] += 1,
            },
        }
    }
    // The second call was running at the timeout, and ended in the time that an actor has for its last turns.
    assert_eq!((ran, outcomes), (2, [0, 8]), "ran, [unknown, not executed]");
    TestMesh::shut_down([guest]).await;
}

/// The service drops a handler soon after its call's deadline, but callers must still get a deadline error.
/// This runs in virtual time, since a service on a busy machine seems slow and sheds calls.
#[tokio::test(start_paused = true)]
async fn callers_that_time_out_get_a_deadline_error() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(work::server())).await;
    for node in &nodes {
        let client = node.client::<WorkClient>();
        client.whoami().await.unwrap();
        let calls = (0..100).map(|at| client.pause(10_000).timeout(Duration::from_micros(30_000 + at * 500)));
        for call in join_all(calls).await {
            let failure = call.unwrap_err();
            assert_eq!(failure.reason(), Reason::DeadlineExceeded, "{failure}");
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[qmesh::service(name = "tests.Fragile")]
pub(crate) trait Fragile {
    async fn touch(&mut self, breaks: bool) -> u64;
}

struct FragileService;

impl Fragile for FragileService {
    async fn touch(&mut self, breaks: bool) -> u64 {
        assert!(!breaks, "{EXPECTED_PANIC}");
        1
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_resets_the_depth_and_the_age_of_the_queue() {
    expect_panics();
    let mesh = TestMesh::new();
    let host =
        mesh.node("node-0").serve(FragileServer::new(|| FragileService).queue(1)).start().await.unwrap();
    let client = host.client::<FragileClient>();
    assert_eq!(client.touch(true).await.unwrap_err().reason(), Reason::Panicked);
    sleep(secs(60)).await;
    let tree = host.tree();
    let service = tree.iter().find(|actor| actor.path.ends_with("tests.Fragile")).unwrap();
    assert_eq!((service.queue_depth, service.oldest_ms), (Some(0), Some(0)));
    // The second call waits for the slot of the first one, and gets it.
    let (one, other) = tokio::join!(client.touch(false), client.touch(false));
    assert_eq!((one.unwrap(), other.unwrap()), (1, 1));
    TestMesh::shut_down([host]).await;
}

#[tokio::test(start_paused = true)]
async fn an_error_truncates_a_huge_invalid_argument() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(work::server())).await;
    let start = Instant::now();
    let wrong = json!({"amount": "\u{7f}".repeat(1 << 20), "millis": 0});
    let error = nodes[1].call_json("tests.Work", "add", &wrong, secs(5)).await.unwrap_err();
    let failure = error.failure().unwrap();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::BadArguments));
    assert!(failure.detail().len() < 2_000 && failure.detail().contains("cannot read the arguments of `"));
    assert!(start.elapsed() < secs(1));
    TestMesh::shut_down(nodes).await;
}

#[qmesh::service(name = "tests.Blocker")]
pub(crate) trait Blocker {
    #[oneway]
    async fn block(&mut self, ms: u64);
    async fn count(&mut self) -> u32;
}

/// The number of `count` calls that ran.
#[derive(Default)]
struct Counter(u32);

impl Blocker for Counter {
    /// Blocks the thread, so that the calls which the actor has already dequeued cannot start.
    async fn block(&mut self, ms: u64) {
        std::thread::sleep(millis(ms));
    }

    async fn count(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }
}

/// Runs in real time, because the handler blocks the thread.
#[tokio::test]
async fn a_call_that_expires_behind_a_blocking_handler_does_not_run() {
    let client = BlockerClient::local(BlockerServer::new(Counter::default)).await.unwrap();
    let (sent, late) = tokio::join!(client.block(100), client.count().timeout(millis(50)));
    sent.unwrap();
    assert_eq!(late.unwrap_err().reason(), Reason::DeadlineExceeded);
    assert_eq!(client.count().await.unwrap(), 1, "the late call did not run");
}
