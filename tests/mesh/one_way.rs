//! One-way sends have no response, but they arrive in order and are subject to backpressure.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{Config, Node, Outcome, Reason, RestartPolicy};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs,
    stranger::{self, Stranger, frame, kind, open_request, read_frame},
    watch,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

const SENDS: u64 = 10_000;

#[qmesh::service(name = "tests.Notes")]
pub(crate) trait Notes {
    /// Records the number.
    #[oneway]
    async fn note(&mut self, number: u64);
    async fn count(&self) -> u64;
}

#[derive(Clone, Default)]
struct NotesService {
    received: Arc<Mutex<Vec<u64>>>,
    handler_delay: Duration,
    /// The number whose send makes the handler panic.
    panics_at: Option<u64>,
}

impl Notes for NotesService {
    async fn note(&mut self, number: u64) {
        if !self.handler_delay.is_zero() {
            sleep(self.handler_delay).await;
        }
        assert!(self.panics_at != Some(number), "{EXPECTED_PANIC}");
        self.received.lock().push(number);
    }

    async fn count(&self) -> u64 {
        self.received.lock().len() as u64
    }
}

/// Starts a serving node (the host) whose queue has `queue` slots, and a calling node (the guest).
async fn host_and_guest(mesh: &TestMesh, notes: &NotesService, queue: usize) -> [Node; 2] {
    let notes = notes.clone();
    let server = NotesServer::new(move || notes.clone()).queue(queue);
    mesh.host_and_guest(|host| host.serve(server)).await
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_sends_arrive_in_order() {
    for sender in [0, 1] {
        let (mesh, notes) = (TestMesh::new(), NotesService::default());
        let nodes = host_and_guest(&mesh, &notes, 1024).await;
        let client = nodes[sender].client::<NotesClient>();
        for number in 0..SENDS {
            client.note(number).await.unwrap();
        }
        // This call comes after all sends, since it uses the same channel.
        assert_eq!(client.count().await.unwrap(), SENDS);
        assert!(notes.received.lock().iter().copied().eq(0..SENDS));
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_waits_for_a_slow_service() {
    const QUEUE: u64 = 16;
    let notes = NotesService { handler_delay: millis(1), ..NotesService::default() };
    for sender in [0, 1] {
        let mesh = TestMesh::new();
        notes.received.lock().clear();
        let mut config = Config::default();
        config.limits.one_way_window = 64;
        let served = notes.clone();
        let server = NotesServer::new(move || served.clone()).queue(usize::try_from(QUEUE).unwrap());
        let nodes = mesh.host_and_guest(|host| host.config(config).serve(server)).await;
        let client = nodes[sender].client::<NotesClient>();
        client.count().await.unwrap();
        let start = Instant::now();
        for number in 0..1000 {
            client.note(number).await.unwrap();
            let outstanding = number + 1 - notes.received.lock().len() as u64;
            assert!(outstanding <= 64 + QUEUE, "{outstanding} sends are outstanding");
        }
        assert!(start.elapsed() > millis(800), "the sender was not slowed down: {:?}", start.elapsed());
        sleep(secs(1)).await;
        assert!(notes.received.lock().iter().copied().take(1000).eq(0..1000));
        TestMesh::shut_down(nodes).await;
    }
}

/// A one-way send of `number` to the method number `method`.
fn send(method: u8, number: u8) -> Bytes {
    frame(kind::ONE_WAY, &[method << 1, 0x91, number])
}

#[tokio::test(start_paused = true)]
async fn the_outcome_of_each_send_is_acknowledged() {
    expect_panics();
    let restarts = RestartPolicy::default();
    let no_restart = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    // Send number 3 panics. Of the last two sends, one is for a method that is not one-way, and one
    // has malformed arguments.
    for (policy, [handled, refused, unknown]) in [(restarts, [9, 2, 1]), (no_restart, [3, 8, 1])] {
        let mesh = TestMesh::new();
        let notes = NotesService { panics_at: Some(3), ..NotesService::default() };
        let served = notes.clone();
        let server = NotesServer::new(move || served.clone()).restart(policy);
        let host = mesh.node("node-0").serve(server).start().await.unwrap();
        // A `Stranger` is a test peer with valid credentials that can send any bytes.
        let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
        // `introduce` dials the node and sends a valid hello.
        let (session, _control) = stranger.introduce("tests").await.unwrap();
        let methods = [("note", "note(number: u64) one-way"), ("count", "count() -> u64")];
        let request = open_request("tests.Notes", "msgpack", &methods);
        let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
        assert_eq!(read_frame(&mut channel).await.unwrap().unwrap().0, kind::OPENED);

        let mut sends: Vec<_> = (0..10).map(|number| send(0, number)).collect();
        sends.extend([send(1, 0), frame(kind::ONE_WAY, &[0, 0xc1])]);
        channel.writer.write_all(sends.concat().into()).await.unwrap();
        let last = loop {
            let (kind, counts) = read_frame(&mut channel).await.unwrap().unwrap();
            assert_eq!(kind, kind::ACKNOWLEDGE);
            if counts.iter().sum::<u8>() == 12 {
                break counts;
            }
        };
        assert_eq!(last[..], [handled, refused, unknown], "handled, refused, unknown");
        assert_eq!(notes.received.lock().len(), usize::from(handled));
        TestMesh::shut_down([host]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_frame_for_a_one_way_method_is_rejected() {
    let (mesh, notes) = (TestMesh::new(), NotesService::default());
    let nodes = host_and_guest(&mesh, &notes, 1024).await;
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (session, _control) = stranger.introduce("tests").await.unwrap();
    let request = open_request("tests.Notes", "msgpack", &[("note", "note(number: u64) one-way")]);
    let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
    assert_eq!(read_frame(&mut channel).await.unwrap().unwrap().0, kind::OPENED);
    channel.writer.write_all(frame(kind::CALL, &[7, 0, 0x90, 0x4e, 0x91, 1])).await.unwrap();
    let (kind, reply) = read_frame(&mut channel).await.unwrap().unwrap();
    let message = String::from_utf8_lossy(&reply);
    assert!(
        kind == kind::REPLY && reply[..2] == [7, 2] && message.contains("is one-way or has streams"),
        "{message}"
    );

    // A tool such as the CLI calls a method by name, without knowing that it is one-way. This works from
    // either node.
    for node in &nodes {
        let answer = node.call_json("tests.Notes", "note", &json!({"number": 5}), secs(1)).await.unwrap();
        assert_eq!(answer, Value::Null);
    }
    assert_eq!(nodes[1].client::<NotesClient>().count().await.unwrap(), 2);
    TestMesh::shut_down(nodes).await;
}

/// The sends start before the service is ready. Its queue has one slot.
#[tokio::test(start_paused = true)]
async fn a_sender_waits_for_a_slow_service_that_is_still_warming_up() {
    let (mesh, notes) =
        (TestMesh::new(), NotesService { handler_delay: millis(300), ..NotesService::default() });
    let served = notes.clone();
    let server = NotesServer::new(move || served.clone()).queue(1).ready_when(|_| async {
        sleep(millis(100)).await;
        Ok::<_, String>(())
    });
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    let client = host.client::<NotesClient>();
    for sent in join_all((0..10).map(|number| client.note(number))).await {
        sent.unwrap();
    }
    sleep(secs(1)).await;
    assert_eq!(notes.received.lock().len(), 10);

    // Calls by name also wait for a slot, but no longer than their timeout.
    client.note(10).await.unwrap();
    client.note(11).await.unwrap();
    let number = json!({"number": 12});
    let call = |timeout| host.call_json("tests.Notes", "note", &number, timeout);
    let (sent, late) = tokio::join!(call(secs(1)), call(millis(200)));
    assert_eq!(sent.unwrap(), Value::Null);
    let late = late.unwrap_err();
    let outcome_and_reason = late.failure().map(|failure| (failure.outcome(), failure.reason()));
    assert_eq!(outcome_and_reason, Some((Outcome::NotSent, Reason::Overloaded)), "{late}");
    TestMesh::shut_down([host]).await;
}

/// Makes ten one-way sends, then calls `shut_down_one` with the serving and the sending node. That closure
/// gracefully shuts down one of the two nodes. Returns the sender's counts `accepted`, `handled` and `lost`.
async fn counts_after_a_drain(
    handler_delay: Duration,
    shut_down_one: impl AsyncFnOnce(&Node, &Node),
) -> [u64; 3] {
    let (mesh, notes) = (TestMesh::new(), NotesService { handler_delay, ..NotesService::default() });
    let mut config = Config::default();
    config.drain_timeout = secs(2);
    let served = notes.clone();
    let server = NotesServer::new(move || served.clone());
    let host = mesh.node("node-0").config(config.clone()).serve(server).start().await.unwrap();
    let guest = mesh.node("guest").config(config).start().await.unwrap();
    watch::endpoints(&guest, "tests.Notes", 1).await;
    let client = guest.client::<NotesClient>();
    for number in 0..10 {
        client.note(number).await.unwrap();
    }
    shut_down_one(&host, &guest).await;
    let handled = notes.received.lock().len() as u64;
    TestMesh::shut_down([guest.clone(), host]).await;
    let counts = guest.counts().one_way;
    assert_eq!(counts.handled, handled, "{counts:?}");
    [counts.accepted, counts.handled, counts.lost]
}

/// Only the shutdown waits for the sends: no call follows them.
#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_outgoing_and_incoming_sends() {
    let start = Instant::now();
    let sent = counts_after_a_drain(millis(100), async |_, guest| guest.shutdown().await);
    assert_eq!(sent.await, [10, 10, 0], "the sender drains");
    let served = counts_after_a_drain(millis(100), async |host, _| host.shutdown().await);
    assert_eq!(served.await, [10, 10, 0], "the service's node drains");
    assert!(start.elapsed() < secs(8), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_node_waits_for_its_sends_at_most_until_the_drain_timeout() {
    let cut = counts_after_a_drain(secs(60), async |_, guest| {
        let start = Instant::now();
        guest.shutdown().await;
        let took = start.elapsed();
        assert!((secs(2)..millis(2900)).contains(&took), "{took:?}");
    });
    assert_eq!(cut.await, [10, 0, 10], "the unacknowledged sends count as lost");
}

#[tokio::test(start_paused = true)]
async fn a_send_that_fails_fast_does_not_wait_for_an_endpoint() {
    let node = TestMesh::new().node("node-0").start().await.unwrap();
    let (client, began) = (node.client::<NotesClient>(), Instant::now());
    assert_eq!(client.note(1).fail_fast().await.unwrap_err().outcome(), Outcome::NotSent);
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert_eq!(client.note(2).timeout(secs(3)).await.unwrap_err().outcome(), Outcome::NotSent);
    assert!(began.elapsed() > secs(2), "without `fail_fast`, a send waits");
    node.shutdown().await;
}
