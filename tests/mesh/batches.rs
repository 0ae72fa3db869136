//! Calls and one-way sends that are sent and run in batches. Each has the same outcome as it would have
//! without batching.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use parking_lot::Mutex;
use qmesh::{Caller, Config, Context, Node, Outcome, Reason, RestartPolicy, Server, server::Decision};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, watch};
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use tokio::time::{Instant, advance, sleep, timeout};

/// The action of a handler before it records its number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    Nothing,
    Waits,
    /// Takes 10 µs without waiting.
    Computes,
    /// Records how many of the service's queue slots are in use.
    CountsSlots,
    Panics,
    /// Starts a call to `tests.Faulty` and drops it, without returning that call's share of the retry budget.
    DropsACall,
    /// Calls `tests.Faulty` until no retry is left.
    Retries,
}

/// A number that fails to decode if it ends in 3, and whose `Deserialize` panics if it ends in 7.
#[derive(Debug, Serialize)]
pub(crate) struct Brittle(u64);

impl<'de> Deserialize<'de> for Brittle {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u64::deserialize(deserializer)? {
            number if number % 10 == 3 => Err(D::Error::custom("it ends in 3")),
            number if number % 10 == 7 => panic!("{EXPECTED_PANIC}"),
            number => Ok(Self(number)),
        }
    }
}

/// `exclusive`, `beside` (a one-way send that may overlap with others) and `shared` perform their step, and
/// record their number. `brittle` records its number if it can be decoded.
#[qmesh::service(name = "tests.Steps")]
pub(crate) trait Steps {
    #[oneway]
    async fn exclusive(&mut self, cx: &Context, number: u64, step: Step);
    #[oneway]
    async fn brittle(&mut self, number: Brittle);
    #[oneway]
    async fn beside(&self, cx: &Context, number: u64, step: Step);
    async fn shared(&self, cx: &Context, number: u64, step: Step);
    /// `quick` and `slow` both return the name of the node.
    async fn quick(&self, cx: &Context) -> String;
    async fn slow(&self, cx: &Context) -> String;
}

#[qmesh::service(name = "tests.Faulty")]
pub(crate) trait Faulty {
    /// Records the number, and panics.
    #[idempotent]
    async fn fail(&self, number: u64);
}

#[derive(Clone, Default)]
struct Recorder {
    numbers: Arc<Mutex<Vec<u64>>>,
    /// The node of the service. `Step::CountsSlots` takes the node out of this field, so a test can use that
    /// step only once.
    host: Arc<Mutex<Option<Node>>>,
}

impl Recorder {
    async fn perform(&self, cx: &Context, number: u64, step: Step) {
        match step {
            Step::Nothing => {}
            Step::Waits => sleep(millis(20)).await,
            // `advance` moves the virtual clock at its first poll, so the handler takes time without
            // yielding.
            Step::Computes => assert!(advance(Duration::from_micros(10)).now_or_never().is_none()),
            Step::CountsSlots => {
                let host = self.host.lock().take().unwrap();
                self.numbers.lock().push(taken_slots(&host) as u64);
            }
            Step::Panics => panic!("{EXPECTED_PANIC}"),
            Step::DropsACall => assert!(cx.client::<FaultyClient>().fail(number).now_or_never().is_none()),
            Step::Retries => assert!(cx.client::<FaultyClient>().fail(number).await.is_err()),
        }
        self.numbers.lock().push(number);
    }

    fn numbers(&self) -> Vec<u64> {
        self.numbers.lock().clone()
    }
}

impl Steps for Recorder {
    async fn exclusive(&mut self, cx: &Context, number: u64, step: Step) {
        self.perform(cx, number, step).await;
    }

    async fn beside(&self, cx: &Context, number: u64, step: Step) {
        self.perform(cx, number, step).await;
    }

    async fn brittle(&mut self, number: Brittle) {
        self.numbers.lock().push(number.0);
    }

    async fn shared(&self, cx: &Context, number: u64, step: Step) {
        self.perform(cx, number, step).await;
    }

    async fn quick(&self, cx: &Context) -> String {
        cx.node().to_owned()
    }

    async fn slow(&self, cx: &Context) -> String {
        sleep(millis(5)).await;
        cx.node().to_owned()
    }
}

impl Faulty for Recorder {
    async fn fail(&self, number: u64) {
        self.numbers.lock().push(number);
        panic!("{EXPECTED_PANIC}");
    }
}

/// Starts a node that serves `tests.Steps` (the host) and a node that calls it (the guest). Returns both, and
/// the guest's client, whose channel is already open.
async fn host_and_guest(mesh: &TestMesh, recorder: &Recorder) -> ([Node; 2], StepsClient) {
    host_and_guest_with(mesh, recorder, |server| server).await
}

/// Like `host_and_guest`, for a service with other settings.
async fn host_and_guest_with(
    mesh: &TestMesh,
    recorder: &Recorder,
    set_up: impl FnOnce(Server<StepsContract, Recorder>) -> Server<StepsContract, Recorder>,
) -> ([Node; 2], StepsClient) {
    expect_panics();
    let mut config = Config::default();
    config.retries_per_second = 1_000_000;
    let recorder = recorder.clone();
    let server = set_up(StepsServer::new(move || recorder.clone()));
    let nodes = mesh.host_and_guest(|host| host.config(config).serve(server)).await;
    let client = nodes[1].client::<StepsClient>();
    client.quick().await.unwrap();
    (nodes, client)
}

const fn step_of(number: u64) -> Step {
    match number {
        3 | 4 => Step::Waits,
        7 => Step::Panics,
        _ => Step::Nothing,
    }
}

#[tokio::test(start_paused = true)]
async fn other_sends_run_in_order_when_one_waits_or_panics() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let (nodes, client) = host_and_guest(&mesh, &recorder).await;
    for number in 0..12 {
        client.exclusive(number, step_of(number)).try_send().unwrap();
    }
    sleep(secs(1)).await;
    assert_eq!(recorder.numbers(), [0, 1, 2, 3, 4, 5, 6, 8, 9, 10, 11]);
    assert_eq!(outcomes(nodes).await, (11, 0, 1));
}

fn taken_slots(host: &Node) -> usize {
    let service = host.tree().into_iter().find(|actor| actor.path == "node/service/tests.Steps");
    service.unwrap().queue_depth.unwrap()
}

/// Counts the guest's sends that were handled, were rejected, and have an unknown outcome. A sender updates
/// these counts when the channel closes.
async fn outcomes(nodes: [Node; 2]) -> (u64, u64, u64) {
    let guest = nodes[1].clone();
    TestMesh::shut_down(nodes).await;
    let counts = guest.counts().one_way;
    (counts.handled, counts.refused, counts.unknown)
}

#[tokio::test(start_paused = true)]
async fn only_an_undecodable_send_is_refused_and_its_slot_is_released() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let no_restart = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    let (nodes, client) =
        host_and_guest_with(&mesh, &recorder, |server| server.restart(no_restart).queue(20)).await;
    // Some batches start with an undecodable send, and some end with one.
    let mut expected = Vec::new();
    for first in 0..10 {
        for number in first..first + 60 {
            client.brittle(Brittle(number)).try_send().unwrap();
            expected.extend((number % 10 != 3 && number % 10 != 7).then_some(number));
        }
        sleep(secs(1)).await;
        assert_eq!(taken_slots(&nodes[0]), 0);
    }
    assert_eq!(recorder.numbers(), expected);
    client.exclusive(0, Step::Waits).await.unwrap();
    sleep(millis(10)).await;
    assert_eq!(taken_slots(&nodes[0]), 1, "a slot was released twice");
    assert_eq!(outcomes(nodes).await, (481, 120, 0));
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_sends_waits_for_slots_and_stays_ahead_of_a_later_call() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let (nodes, client) = host_and_guest_with(&mesh, &recorder, |server| server.queue(20)).await;
    for number in 0..100 {
        client
            .exclusive(number, if number % 45 == 5 { Step::Waits } else { Step::Nothing })
            .try_send()
            .unwrap();
    }
    client.shared(100, Step::Nothing).await.unwrap();
    assert!(recorder.numbers().into_iter().eq(0..=100), "{:?}", recorder.numbers());
    assert_eq!(outcomes(nodes).await, (100, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn slow_sends_release_their_slots_before_their_batch_finishes() {
    for (step, slots_at_the_end) in [(Step::Nothing, 65..=200), (Step::Computes, 1..=64)] {
        for is_exclusive in [true, false] {
            let (mesh, recorder) = (TestMesh::new(), Recorder::default());
            let (nodes, client) = host_and_guest(&mesh, &recorder).await;
            *recorder.host.lock() = Some(nodes[0].clone());
            for number in 0..200 {
                let step = if number == 199 { Step::CountsSlots } else { step };
                if is_exclusive {
                    client.exclusive(number, step).try_send().unwrap();
                } else {
                    client.beside(number, step).try_send().unwrap();
                }
            }
            sleep(secs(1)).await;
            let mut numbers = recorder.numbers();
            let slots = numbers.remove(199);
            assert!(slots_at_the_end.contains(&slots), "{step:?}: {slots} slots were taken");
            assert_eq!(numbers, Vec::from_iter(0..200));
            assert_eq!(taken_slots(&nodes[0]), 0);
            assert_eq!(outcomes(nodes).await, (200, 0, 0));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sends_queued_behind_a_fatal_panic_are_refused() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let no_restart = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    let (nodes, client) = host_and_guest_with(&mesh, &recorder, |server| server.restart(no_restart)).await;
    for number in 0..100 {
        client.exclusive(number, step_of(number)).try_send().unwrap();
    }
    sleep(secs(1)).await;
    assert!(recorder.numbers().into_iter().eq(0..7), "{:?}", recorder.numbers());
    assert_eq!(outcomes(nodes).await, (7, 92, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_shared_send_does_not_block_later_sends() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let (nodes, client) = host_and_guest(&mesh, &recorder).await;
    for number in 0..10 {
        client.beside(number, if number == 3 { Step::Waits } else { Step::Nothing }).try_send().unwrap();
    }
    sleep(secs(1)).await;
    assert_eq!(recorder.numbers(), [0, 1, 2, 4, 5, 6, 7, 8, 9, 3]);
    assert_eq!(outcomes(nodes).await, (10, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_policy_denies_every_send_of_a_batch() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let policy = |_: &Caller, _: &str, method: &str| {
        if method == "exclusive" { Decision::Deny } else { Decision::Allow }
    };
    let (nodes, client) = host_and_guest_with(&mesh, &recorder, |server| server.authorize(policy)).await;
    for number in 0..20 {
        assert_eq!(client.exclusive(number, Step::Nothing).try_send().unwrap_err().reason(), Reason::Refused);
    }
    sleep(secs(1)).await;
    assert_eq!((recorder.numbers(), nodes[0].counts().refused_calls), (vec![], 20));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_cancelled_behind_a_batch_frees_its_slot_for_the_batch() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let (nodes, client) = host_and_guest_with(&mesh, &recorder, |server| server.queue(20)).await;
    let mut calls = join_all((100..120).map(|number| client.shared(number, Step::Waits)));
    assert!(timeout(millis(5), &mut calls).await.is_err());
    assert_eq!(taken_slots(&nodes[0]), 20);
    for number in 0..10 {
        client.exclusive(number, Step::Nothing).try_send().unwrap();
    }
    drop(calls);
    sleep(millis(10)).await;
    assert!(recorder.numbers().into_iter().eq(0..10), "{:?}", recorder.numbers());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_shared_call_does_not_block_later_calls() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let (nodes, client) = host_and_guest(&mesh, &recorder).await;
    let started_at = Instant::now();
    let calls = (0..7).map(async |number| {
        client.shared(number, step_of(number)).await.unwrap();
        started_at.elapsed() >= millis(20)
    });
    assert_eq!(join_all(calls).await, [false, false, false, true, true, false, false]);
    assert!(started_at.elapsed() < millis(40), "the two waiting calls did not overlap");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_shared_call_fails_only_that_call() {
    let (mesh, recorder) = (TestMesh::new(), Recorder::default());
    let (nodes, client) = host_and_guest(&mesh, &recorder).await;
    let calls = (5..10).map(async |number| client.shared(number, step_of(number)).await);
    for (number, result) in (5..).zip(join_all(calls).await) {
        let outcome = result.map_err(|failure| (failure.outcome(), failure.reason()));
        assert_eq!(outcome, if number == 7 { Err((Outcome::Unknown, Reason::Panicked)) } else { Ok(()) });
    }
    assert_eq!(recorder.numbers(), [5, 6, 8, 9]);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn each_send_of_a_batch_has_its_own_retry_budget() {
    let (mesh, attempts) = (TestMesh::new(), Recorder::default());
    let ([host, guest], client) = host_and_guest(&mesh, &Recorder::default()).await;
    let mut restart = RestartPolicy { intensity: u32::MAX, ..RestartPolicy::default() };
    (restart.backoff_min, restart.backoff_max) = (millis(1), millis(1));
    // Start two instances, because a panic is retried only on another instance.
    let faulty = async |name| {
        let recorder = attempts.clone();
        let server = FaultyServer::new(move || recorder.clone()).restart(restart);
        mesh.node(name).serve(server).start().await.unwrap()
    };
    let nodes = [host, guest, faulty("faulty").await, faulty("other").await];
    watch::converged(&nodes, secs(10)).await;
    let attempts_of = |number| attempts.numbers().into_iter().filter(|recorded| *recorded == number).count();

    client.exclusive(0, Step::Retries).await.unwrap();
    sleep(secs(5)).await;
    assert!(attempts_of(0) > 1, "a single send may retry");
    for number in 1..9 {
        client.exclusive(number, Step::DropsACall).try_send().unwrap();
    }
    client.exclusive(9, Step::Retries).try_send().unwrap();
    sleep(secs(5)).await;
    assert_eq!(attempts_of(9), attempts_of(0));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn quick_calls_are_batched_to_one_endpoint_and_slow_calls_are_spread() {
    let mesh = TestMesh::new();
    let mut nodes = Vec::new();
    for name in ["node-0", "second"] {
        nodes.push(mesh.node(name).serve(StepsServer::new(Recorder::default)).start().await.unwrap());
    }
    nodes.push(mesh.node("guest").start().await.unwrap());
    watch::converged(&nodes, secs(10)).await;
    let client = nodes[2].client::<StepsClient>();
    let at_second = |names: Vec<String>| names.iter().filter(|name| *name == "second").count();
    let quick =
        async |calls| at_second(join_all((0..calls).map(async |_| client.quick().await.unwrap())).await);
    let slow =
        async |calls| at_second(join_all((0..calls).map(async |_| client.slow().await.unwrap())).await);
    // Call both methods on both endpoints, so that the guest has latency estimates.
    for _ in 0..20 {
        slow(8).await;
        quick(1).await;
    }

    assert!(matches!(quick(16).await, 0 | 16));
    assert!((7..=9).contains(&slow(16).await));
    let mut calls_at_second = 0;
    for _ in 0..20 {
        calls_at_second += quick(30).await;
    }
    assert!(
        (90..=510).contains(&calls_at_second),
        "one endpoint got nearly all batches: {calls_at_second} of 600"
    );
    TestMesh::shut_down(nodes).await;
}
