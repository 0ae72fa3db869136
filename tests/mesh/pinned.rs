//! Pinned clients: all calls go to one endpoint, and start in the order in which they were made.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{Config, Context, MemoryNetwork, Node, Outcome, Reason, Receiver, RestartPolicy, ServiceClient};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn, watch};
use tokio::time::{Instant, sleep};

#[qmesh::service(name = "tests.Diary")]
pub(crate) trait Diary {
    /// Records the number when the call begins, then takes a while.
    async fn enter(&self, cx: &Context, number: u64, ballast: Vec<u8>) -> String;
    /// Records the number.
    #[oneway]
    async fn note(&mut self, number: u64);
    /// Records the number after `pause` milliseconds.
    #[oneway]
    async fn slow_note(&mut self, number: u64, pause: u64);
    /// Ignores its argument.
    #[oneway]
    async fn speak(&self, words: String);
    /// Returns all numbers so far.
    async fn pages(&self) -> Vec<u64>;
    /// Sends the name of the node that serves.
    async fn tour(&self, cx: &Context) -> Receiver<String>;
    /// Sends items without end, as fast as the caller reads them.
    async fn bulk(&self) -> Receiver<String>;
    /// Panics.
    async fn burn(&mut self);
}

#[derive(Clone, Default)]
struct DiaryService(Arc<Mutex<Vec<u64>>>);

impl Diary for DiaryService {
    async fn enter(&self, cx: &Context, number: u64, _ballast: Vec<u8>) -> String {
        self.0.lock().push(number);
        sleep(millis(1)).await;
        cx.node().to_owned()
    }

    async fn note(&mut self, number: u64) {
        self.0.lock().push(number);
    }

    async fn slow_note(&mut self, number: u64, pause: u64) {
        sleep(millis(pause)).await;
        self.0.lock().push(number);
    }

    async fn speak(&self, _words: String) {}

    async fn pages(&self) -> Vec<u64> {
        self.0.lock().clone()
    }

    async fn tour(&self, cx: &Context) -> Receiver<String> {
        Receiver::of([cx.node().to_owned()])
    }

    async fn bulk(&self) -> Receiver<String> {
        Receiver::of(std::iter::repeat_with(|| "x".repeat(1 << 20)))
    }

    async fn burn(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }
}

async fn host(mesh: &TestMesh, name: &str, queue: usize) -> Node {
    let server = DiaryServer::new(DiaryService::default).queue(queue);
    mesh.node(name).serve(server).start().await.unwrap()
}

/// Starts two serving nodes, and a node named `guest` that only calls.
async fn two_hosts_and_guest(mesh: &TestMesh) -> [Node; 3] {
    let nodes = [
        host(mesh, "node-0", 1024).await,
        host(mesh, "other", 1024).await,
        mesh.node("guest").start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn one_endpoint_serves_all_calls_of_a_pinned_client() {
    let mesh = TestMesh::new();
    let nodes = two_hosts_and_guest(&mesh).await;
    for _ in 0..8 {
        let pinned = nodes[2].client::<DiaryClient>().pinned();
        let first = pinned.enter(0, vec![]).await.unwrap();
        for number in 1..20 {
            assert_eq!(pinned.clone().enter(number, vec![]).await.unwrap(), first);
            assert_eq!(pinned.tour().await.unwrap().collect().await.unwrap(), std::slice::from_ref(&first));
        }
    }
    let names = join_all((0..40).map(|_| {
        let pinned = nodes[2].client::<DiaryClient>().pinned();
        async move { pinned.enter(0, vec![]).await.unwrap() }
    }));
    let mut names = names.await;
    names.sort_unstable();
    names.dedup();
    assert_eq!(names, ["node-0", "other"], "each pinned client picks its own endpoint");
    TestMesh::shut_down(nodes).await;
}

/// Checks the order of calls that start before the calling node knows an endpoint, then shuts the serving
/// node down.
async fn assert_order_and_shut_down(serving: Node, client: DiaryClient) {
    assert_order(&client.pinned()).await;
    serving.shutdown().await;
}

/// Makes small and large calls and one-way sends at the same time, and checks that they arrive in order.
async fn assert_order(pinned: &DiaryClient) {
    let calls = (0..300).map(|number| {
        let pinned = pinned.clone();
        async move {
            match number % 30 {
                0 => drop(pinned.enter(number, vec![7; 100_000]).timeout(secs(60)).await.unwrap()),
                rest if rest % 2 == 0 => drop(pinned.enter(number, vec![]).timeout(secs(60)).await.unwrap()),
                _ => pinned.note(number).timeout(secs(60)).await.unwrap(),
            }
        }
    });
    join_all(calls).await;
    assert!(pinned.pages().await.unwrap().into_iter().eq(0..300));
}

#[tokio::test(start_paused = true)]
async fn calls_start_in_order_on_another_node() {
    let mesh = TestMesh::new();
    let guest = mesh.node("guest").start().await.unwrap();
    let client = guest.client::<DiaryClient>();
    let serving = host(&mesh, "node-0", 1024).await;
    assert_order_and_shut_down(serving, client).await;
}

#[tokio::test(start_paused = true)]
async fn calls_start_in_order_on_the_same_node_with_few_slots() {
    let mesh = TestMesh::new();
    let serving = host(&mesh, "node-0", 2).await;
    let client = serving.client();
    assert_order_and_shut_down(serving, client).await;
}

async fn calls_start_in_order_over_quic() {
    let mesh = TestMesh::new();
    let server = DiaryServer::new(DiaryService::default);
    let serving = mesh.quic_node("serving", None).serve(server).start().await.unwrap();
    let guest = mesh.quic_node("guest", Some(&serving)).start().await.unwrap();
    let client = guest.client::<DiaryClient>();
    assert_order_and_shut_down(serving, client).await;
}

async fn calls_start_in_order_beside_a_bulk_stream() {
    let mesh = TestMesh::new();
    let serving =
        mesh.quic_node("serving", None).serve(DiaryServer::new(DiaryService::default)).start().await.unwrap();
    let guest = mesh.quic_node("guest", Some(&serving)).start().await.unwrap();
    let pinned = guest.client::<DiaryClient>().pinned();
    let mut items = pinned.bulk().timeout(secs(60)).await.unwrap();
    items.recv().await.unwrap();
    let mut items_received = 0;
    let bulk = async {
        while items.recv().await.unwrap().is_some() {
            items_received += 1;
        }
    };
    tokio::select! {
        () = bulk => panic!("the endless stream ended"),
        () = assert_order(&pinned) => {}
    }
    assert!(items_received > 0, "the stream made no progress during the calls");
    drop(items);
    TestMesh::shut_down([serving, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_hundred_thousand_sends_at_full_speed_stay_in_order() {
    let mesh = TestMesh::new();
    let nodes = [host(&mesh, "node-0", 1024).await, mesh.node("guest").start().await.unwrap()];
    let pinned = nodes[1].client::<DiaryClient>().pinned();
    for number in 0..100_000 {
        pinned.note(number).await.unwrap();
    }
    assert!(pinned.pages().await.unwrap().into_iter().eq(0..100_000));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_endpoint_fails_every_call_until_the_client_is_pinned_again() {
    let mesh = TestMesh::new();
    let [one, other, guest] = two_hosts_and_guest(&mesh).await;
    let client = guest.client::<DiaryClient>();
    let pinned = client.pinned();
    let first = pinned.enter(1, vec![]).await.unwrap();
    let (lost, survivor) = if first == "node-0" { (one, other) } else { (other, one) };
    drop(lost);
    sleep(secs(3)).await;
    for _ in 0..3 {
        let failure = pinned.enter(2, vec![]).await.unwrap_err();
        assert_eq!(
            (failure.outcome(), failure.reason()),
            (Outcome::NotSent, Reason::ConnectionLost),
            "{failure}"
        );
        assert_eq!(failure.endpoint(), Some(&*first), "{failure}");
        assert_eq!(pinned.note(2).await.unwrap_err().outcome(), Outcome::NotSent);
        assert_eq!(pinned.tour().await.unwrap_err().outcome(), Outcome::NotSent);
    }
    assert_eq!(client.pinned().enter(3, vec![]).await.unwrap(), survivor.name());

    // After a restart, the node counts as another endpoint.
    let again = host(&mesh, &first, 1024).await;
    watch::endpoints(&guest, "tests.Diary", 2).await;
    assert_eq!(pinned.enter(4, vec![]).await.unwrap_err().outcome(), Outcome::NotSent);
    TestMesh::shut_down([again, survivor, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_local_endpoint_fails_calls_like_a_remote_one() {
    expect_panics();
    let mesh = TestMesh::new();
    let restarts = RestartPolicy { intensity: 1, ..RestartPolicy::default() };
    let server = DiaryServer::new(DiaryService::default).restart(restarts);
    let one = mesh.node("node-0").serve(server).start().await.unwrap();
    let other = host(&mesh, "other", 1024).await;
    watch::converged(&[one.clone(), other.clone()], secs(10)).await;
    let client = one.client::<DiaryClient>();
    let pinned = client.pinned();
    assert_eq!(pinned.enter(1, vec![]).await.unwrap(), "node-0");
    pinned.burn().await.unwrap_err();
    assert_eq!(pinned.enter(2, vec![]).await.unwrap(), "node-0", "the pin survives a restart of the service");
    pinned.burn().await.unwrap_err();
    watch::endpoints(&one, "tests.Diary", 1).await;
    for _ in 0..3 {
        let failures = [
            pinned.enter(3, vec![]).await.unwrap_err(),
            pinned.note(3).await.unwrap_err(),
            pinned.note(3).try_send().unwrap_err(),
            pinned.tour().await.unwrap_err(),
        ];
        for failure in failures {
            assert_eq!(failure.outcome(), Outcome::NotSent, "{failure}");
        }
    }
    let failure = pinned.pages().await.unwrap_err();
    assert_eq!((failure.reason(), failure.endpoint()), (Reason::Unavailable, Some("node-0")), "{failure}");
    assert_eq!(client.pinned().enter(4, vec![]).await.unwrap(), "other");
    TestMesh::shut_down([one, other]).await;
}

#[tokio::test(start_paused = true)]
async fn a_rejected_call_is_not_retried_on_another_endpoint() {
    let mesh = TestMesh::new();
    let nodes = [
        host(&mesh, "node-0", 1).await,
        host(&mesh, "other", 1024).await,
        mesh.node("guest").start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    let small_queue = nodes[0].client::<DiaryClient>();
    small_queue.slow_note(0, 60_000).await.unwrap();
    sleep(millis(500)).await;
    let client = nodes[2].client::<DiaryClient>();
    let mut refused = 0;
    // Each client picks one of the two endpoints at random.
    for _ in 0..40 {
        match client.pinned().enter(1, vec![]).await {
            Ok(name) => assert_eq!(name, "other"),
            Err(failure) => {
                let details = (failure.outcome(), failure.reason(), failure.endpoint());
                assert_eq!(details, (Outcome::NotExecuted, Reason::Overloaded, Some("node-0")), "{failure}");
                refused += 1;
            }
        }
    }
    assert!(refused > 0, "no client was pinned to the busy endpoint");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_pin_survives_the_replacement_of_its_session() {
    // Both nodes dial at the same time, and one of the two sessions is retired.
    for seed in 0..20 {
        let mesh = TestMesh { network: MemoryNetwork::new(seed), ..TestMesh::new() };
        let nodes = [host(&mesh, "node-0", 1024).await, mesh.node("guest").start().await.unwrap()];
        let pinned = nodes[1].client::<DiaryClient>().pinned();
        for number in 0..200 {
            pinned.note(number).await.unwrap();
            sleep(millis(1)).await;
        }
        assert!(pinned.pages().await.unwrap().into_iter().eq(0..200));
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn try_send_never_waits() {
    let mesh = TestMesh::new();
    let mut config = Config::default();
    config.limits.one_way_window = 4;
    let server = DiaryServer::new(DiaryService::default).queue(4);
    let host = mesh.node("node-0").config(config).serve(server).start().await.unwrap();
    let nodes = [host, mesh.node("guest").start().await.unwrap()];
    let remote = nodes[1].client::<DiaryClient>();
    let failure = remote.note(0).try_send().unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::Unreachable), "{failure}");
    remote.pages().await.unwrap();
    let failure = remote.speak("x".repeat(5 << 20)).try_send().unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::TooLarge), "{failure}");
    for client in
        [remote.clone(), nodes[0].client(), remote.pinned(), nodes[0].client::<DiaryClient>().pinned()]
    {
        client.pages().await.unwrap();
        let sent: Vec<_> = (0..20).map(|number| client.slow_note(number, 10).try_send()).collect();
        let accepted = sent.iter().take_while(|sent| sent.is_ok()).count();
        assert!((1..20).contains(&accepted), "{accepted} sends were accepted");
        let failure = sent[accepted].clone().unwrap_err();
        assert_eq!(
            (failure.outcome(), failure.reason()),
            (Outcome::NotSent, Reason::Overloaded),
            "{failure}"
        );
        sleep(secs(1)).await;
        client.note(0).try_send().unwrap();
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_behind_a_retired_channel_times_out_at_its_deadline() {
    let mesh = TestMesh::new();
    let [host, other, guest] = two_hosts_and_guest(&mesh).await;
    other.shutdown().await;
    let client = guest.client::<DiaryClient>();
    let pinned = client.pinned();
    pinned.pages().await.unwrap();
    // Keep the channel, which both clients share, open during the drain: the unpinned client has calls in
    // flight on it.
    client.slow_note(0, 20_000).await.unwrap();
    let busy = spawn({
        let client = client.clone();
        async move { client.pages().timeout(secs(60)).await }
    });
    sleep(millis(10)).await;
    let shutdown_task = spawn(async move { host.shutdown().await });
    sleep(millis(50)).await;
    let start = Instant::now();
    let failure = pinned.pages().timeout(millis(200)).await.unwrap_err();
    assert_eq!(
        (failure.outcome(), failure.reason()),
        (Outcome::NotSent, Reason::DeadlineExceeded),
        "{failure}"
    );
    assert!(start.elapsed() < millis(250), "{:?}", start.elapsed());
    busy.await.unwrap().unwrap();
    shutdown_task.await.unwrap();
    TestMesh::shut_down([guest]).await;
}

on_both_runtimes!(calls_start_in_order_over_quic, calls_start_in_order_beside_a_bulk_stream);
