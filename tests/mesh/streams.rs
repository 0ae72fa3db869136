//! Calls with streams of all shapes, from the same node and from another node.

use futures_util::{StreamExt, future::join_all};
use qmesh::{CallError, Config, Failure, Node, Outcome, Reason, Receiver, Sender, stream};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn,
    stranger::{self, Stranger, frame, kind, open_request, read_frame},
    watch,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("nothing below {0}")]
    TooSmall(u64),
    #[error(transparent)]
    Broken(#[from] Failure),
}

#[qmesh::service(name = "tests.Streams")]
pub(crate) trait Streams {
    async fn sum(&self, from: u64, numbers: Receiver<u64>) -> Result<u64, Refusal>;
    async fn count(&self, until: u64) -> Result<Receiver<u64>, Refusal>;
    /// Sends `after` numbers, then drops its sender without finishing.
    async fn cut_short(&self, after: u64) -> Receiver<u64>;
    async fn double(&mut self, numbers: Receiver<u64>, factor: u64) -> Receiver<u64>;
    async fn ignore(&self, numbers: Receiver<u64>) -> u64;
    /// Panics after the first item.
    async fn broken(&self, numbers: Receiver<u64>) -> u64;
    /// Never responds.
    async fn never(&self) -> Receiver<u64>;
    async fn blobs(&self, count: u64, bytes: u64) -> Receiver<Vec<u8>>;
    /// Sends blobs of these sizes.
    async fn sized(&self, bytes: Vec<usize>) -> Receiver<Vec<u8>>;
    /// Sends `after` numbers, `pause` milliseconds apart, then leaves the stream open and idle.
    async fn stall(&self, after: u64, pause: u64) -> Receiver<u64>;
    /// Sends two numbers, the second one `pause` milliseconds after the first.
    async fn two(&self, pause: u64) -> Receiver<u64>;
    /// Never reads the stream, and never responds.
    async fn hold(&self, numbers: Receiver<u64>) -> u64;
    async fn ping(&self) -> u64;
    /// Returns the total length of the items.
    async fn weigh(&self, items: Receiver<String>) -> u64;
    async fn formless(&self) -> Receiver<Formless>;
}

/// A type that no codec can encode.
#[derive(Debug, Deserialize)]
pub(crate) struct Formless;

impl Serialize for Formless {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("no form"))
    }
}

#[derive(Clone, Default)]
struct StreamsService;

impl Streams for StreamsService {
    async fn sum(&self, from: u64, mut numbers: Receiver<u64>) -> Result<u64, Refusal> {
        let mut sum = from;
        while let Some(number) = numbers.recv().await? {
            sum += number;
        }
        Ok(sum)
    }

    async fn count(&self, until: u64) -> Result<Receiver<u64>, Refusal> {
        if until < 10 { Err(Refusal::TooSmall(10)) } else { Ok(Receiver::of(0..until)) }
    }

    async fn cut_short(&self, after: u64) -> Receiver<u64> {
        let (sender, receiver) = stream(4);
        spawn(async move { send_some(&sender, after).await });
        receiver
    }

    async fn double(&mut self, numbers: Receiver<u64>, factor: u64) -> Receiver<u64> {
        numbers.map(move |number| number * factor)
    }

    async fn weigh(&self, mut items: Receiver<String>) -> u64 {
        let mut weight = 0;
        while let Ok(Some(item)) = items.recv().await {
            weight += item.len() as u64;
        }
        weight
    }

    async fn formless(&self) -> Receiver<Formless> {
        Receiver::of([Formless])
    }

    async fn ignore(&self, numbers: Receiver<u64>) -> u64 {
        drop(numbers);
        7
    }

    async fn broken(&self, mut numbers: Receiver<u64>) -> u64 {
        let _first = numbers.recv().await;
        panic!("{EXPECTED_PANIC}");
    }

    async fn never(&self) -> Receiver<u64> {
        std::future::pending().await
    }

    async fn blobs(&self, count: u64, bytes: u64) -> Receiver<Vec<u8>> {
        let bytes = usize::try_from(bytes).unwrap();
        Receiver::of((0..count).map(move |_| vec![7; bytes]))
    }

    async fn sized(&self, bytes: Vec<usize>) -> Receiver<Vec<u8>> {
        Receiver::of(bytes.into_iter().map(|bytes| vec![7; bytes]))
    }

    async fn stall(&self, after: u64, pause: u64) -> Receiver<u64> {
        let (sender, receiver) = stream(1);
        spawn(async move {
            for number in 0..after {
                sleep(millis(pause)).await;
                sender.send(number).await.unwrap();
            }
            sender.closed().await;
        });
        receiver
    }

    async fn two(&self, pause: u64) -> Receiver<u64> {
        let (sender, receiver) = stream(1);
        spawn(async move {
            for number in 0..2 {
                sender.send(number).await.unwrap();
                sleep(millis(pause)).await;
            }
            sender.finish();
        });
        receiver
    }

    async fn hold(&self, numbers: Receiver<u64>) -> u64 {
        let _held = numbers;
        std::future::pending().await
    }

    async fn ping(&self) -> u64 {
        1
    }
}

async fn send_some(sender: &Sender<u64>, count: u64) {
    for number in 0..count {
        if sender.send(number).await.is_err() {
            return;
        }
    }
}

/// Starts a serving node (the host), and a node that only calls (the guest).
async fn host_and_guest(mesh: &TestMesh) -> [Node; 2] {
    mesh.host_and_guest(|host| host.serve(StreamsServer::new(StreamsService::default))).await
}

async fn host_and_guest_over_quic(mesh: &TestMesh) -> [Node; 2] {
    let server = StreamsServer::new(StreamsService::default);
    let host = mesh.quic_node("host", None).serve(server).start().await.unwrap();
    let guest = mesh.quic_node("guest", Some(&host)).start().await.unwrap();
    watch::endpoints(&guest, "tests.Streams", 1).await;
    [host, guest]
}

#[tokio::test(start_paused = true)]
async fn streams_of_every_shape_work_in_memory() {
    let mesh = TestMesh::new();
    call_every_shape(host_and_guest(&mesh).await).await;
}

#[tokio::test]
async fn streams_of_every_shape_work_over_quic() {
    let mesh = TestMesh::new();
    call_every_shape(host_and_guest_over_quic(&mesh).await).await;
}

async fn call_every_shape(nodes: [Node; 2]) {
    for node in &nodes {
        let client = node.client::<StreamsClient>();
        assert_eq!(client.sum(5, Receiver::of(1..=100)).await, Ok(5055));
        let counted = client.count(1000).await.unwrap().collect().await.unwrap();
        assert!(counted.into_iter().eq(0..1000));
        assert_eq!(client.count(3).await.unwrap_err(), CallError::Service(Refusal::TooSmall(10)));

        let (upload, uploaded) = stream(2);
        let mut download = client.double(uploaded, 3).await.unwrap();
        for number in 0..50 {
            upload.send(number).await.unwrap();
            assert_eq!(download.recv().await, Ok(Some(number * 3)), "each item gets its response");
        }
        upload.finish();
        assert_eq!(download.recv().await, Ok(None));
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_aborted_stream_never_looks_complete() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    for node in &nodes {
        let client = node.client::<StreamsClient>();
        let items: Vec<_> = StreamExt::collect(client.cut_short(3).await.unwrap()).await;
        assert_eq!(items.len(), 4, "{items:?}");
        assert!(items[..3].iter().cloned().map(Result::unwrap).eq(0..3));
        let failure = items[3].as_ref().unwrap_err();
        assert!(failure.detail().contains("dropped before it finished"), "{failure}");

        let (sender, numbers) = stream(4);
        sender.send(1).await.unwrap();
        let call = client.sum(0, numbers);
        let (result, ()) = tokio::join!(call, async {
            sleep(millis(50)).await;
            drop(sender);
        });
        match result {
            Err(CallError::Service(Refusal::Broken(failure))) => {
                assert!(failure.detail().contains("dropped before it finished"), "{failure}");
            }
            other => panic!("{other:?}"),
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_sender_is_notified_when_the_receiver_is_dropped() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    for node in &nodes {
        let client = node.client::<StreamsClient>();
        // The service responds without reading the caller's stream.
        let (sender, numbers) = stream(4);
        assert_eq!(client.ignore(numbers).await, Ok(7));
        timeout(secs(1), sender.closed()).await.expect("the sender is notified");
        sender.send(1).await.unwrap_err();

        // The caller stops reading the service's stream.
        let (upload, uploaded) = stream(1);
        let download = client.double(uploaded, 2).await.unwrap();
        drop(download);
        let until_closed = async { while upload.send(1).await.is_ok() {} };
        timeout(secs(5), until_closed).await.expect("the service stops reading the upload");
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_a_slow_receiver_stops_its_sender() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    let client = nodes[1].client::<StreamsClient>();
    let (upload, uploaded) = stream(1);
    let download = client.double(uploaded, 2).await.unwrap();
    let sent = spawn(async move {
        let mut sent = 0_u64;
        while timeout(secs(2), upload.send(1)).await.is_ok() {
            sent += 1;
        }
        sent
    });
    let sent = sent.await.unwrap();
    assert!(sent > 100 && sent < 2_000_000, "{sent} items in flight");
    assert_eq!(client.ping().await, Ok(1), "other calls are not blocked");
    drop(download);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_panics_or_is_late_ends_its_streams() {
    expect_panics();
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    for node in &nodes {
        let client = node.client::<StreamsClient>();
        let (sender, numbers) = stream(4);
        sender.send(1).await.unwrap();
        let failure = client.broken(numbers).await.unwrap_err();
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Panicked), "{failure}");
        timeout(secs(1), sender.closed()).await.expect("the upload is closed");

        let start = Instant::now();
        let failure = client.never().timeout(millis(300)).await.unwrap_err();
        assert_eq!(failure.reason(), Reason::DeadlineExceeded, "{failure}");
        assert!(start.elapsed() < millis(400), "{:?}", start.elapsed());
    }
    TestMesh::shut_down(nodes).await;
}

/// Checks that a call failed because its streams were idle for too long.
fn assert_idle(failure: &Failure) {
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Idle), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn streams_that_are_idle_for_too_long_fail_the_call() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    for node in &nodes {
        let client = node.client::<StreamsClient>();
        // The service sends an item every 1.5 s, and then none.
        let mut download = client.stall(10, 1500).idle_timeout(secs(2)).await.unwrap();
        for number in 0..10 {
            assert_eq!(download.recv().await, Ok(Some(number)));
        }
        let start = Instant::now();
        assert_idle(&download.recv().await.unwrap_err());
        assert_eq!(start.elapsed().as_millis() / 10, 200, "{:?}", start.elapsed());

        // The service does not read the caller's stream. The call ends, and its stream too.
        let (sender, numbers) = stream(1);
        let flood = spawn(async move { while sender.send(1).await.is_ok() {} });
        assert_idle(&client.hold(numbers).idle_timeout(secs(2)).await.unwrap_err());
        timeout(secs(1), flood).await.expect("the sender is notified").unwrap();

        // Neither side sends anything.
        let (upload, uploaded) = stream(1);
        let mut download = client.double(uploaded, 2).idle_timeout(secs(2)).await.unwrap();
        assert_idle(&download.recv().await.unwrap_err());
        timeout(secs(1), upload.closed()).await.expect("the sender is notified");
        assert_idle(&upload.send(1).await.unwrap_err());
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_with_progress_or_unread_items_is_not_idle() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    for node in &nodes {
        let client = node.client::<StreamsClient>();
        // Items from the caller count as much as items from the service.
        let (upload, uploaded) = stream(1);
        let call = client.sum(0, uploaded).idle_timeout(secs(2));
        let (sum, ()) = tokio::join!(call, async {
            for _ in 0..10 {
                sleep(millis(1500)).await;
                upload.send(1).await.unwrap();
            }
            upload.finish();
        });
        assert_eq!(sum, Ok(10));

        // The caller reads slowly.
        let mut download = client.count(200).idle_timeout(secs(2)).await.unwrap();
        for number in 0..5 {
            assert_eq!(download.recv().await, Ok(Some(number)));
            sleep(secs(7)).await;
        }
        assert_eq!(download.collect().await.unwrap().len(), 195);

        // Items that have arrived wait for the caller, however late it reads them.
        let mut download = client.two(5000).idle_timeout(millis(2500)).await.unwrap();
        sleep(secs(4)).await;
        for number in 0..2 {
            assert_eq!(download.recv().await, Ok(Some(number)));
        }
        // The longest possible limit means no limit.
        let mut download = client.stall(1, 100).idle_timeout(std::time::Duration::MAX).await.unwrap();
        assert_eq!(download.recv().await, Ok(Some(0)));

        // Without a limit, a stream may be idle for a minute.
        let mut download = client.stall(1, 60_000).await.unwrap();
        assert_eq!(download.recv().await, Ok(Some(0)));
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn large_items_pass_and_an_oversized_item_aborts_the_stream() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    let client = nodes[1].client::<StreamsClient>();
    let blobs = client.blobs(8, 1 << 20).await.unwrap().collect().await.unwrap();
    assert!(blobs.len() == 8 && blobs.iter().all(|blob| blob.len() == 1 << 20));
    // Large and small items are encoded by different code paths, but must stay in order.
    let sizes = [1, 1 << 20, 300_000, 1 << 18, 5, 300_000, 300_001, 0, 7];
    let sized = client.sized(sizes.to_vec()).await.unwrap().collect().await.unwrap();
    assert_eq!(sized.iter().map(Vec::len).collect::<Vec<_>>(), sizes);
    for sizes in [vec![9 << 20], vec![1 << 20, 9 << 20]] {
        let mut cut = client.sized(sizes.clone()).await.unwrap();
        for _ in 1..sizes.len() {
            assert_eq!(cut.recv().await.unwrap().unwrap().len(), 1 << 20);
        }
        let failure = cut.recv().await.unwrap_err();
        assert_eq!(failure.reason(), Reason::TooLarge, "{failure}");
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_outlives_the_replacement_of_its_session() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    // A `Stranger` is a test peer that sends hand-written frames. Each `introduce` opens a session, which
    // replaces the previous session.
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (session, _control) = stranger.introduce("tests").await.unwrap();
    let request = open_request("tests.Streams", "json", &[("stall", "")]);
    let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
    let begin = [&[0, 0], br#"{"after":20,"pause":500}"#.as_slice()].concat();
    channel.writer.write_all(frame(kind::STREAM, &begin)).await.unwrap();
    for expected in [kind::OPENED, kind::REPLY] {
        assert_eq!(read_frame(&mut channel).await.unwrap().unwrap().0, expected);
    }

    let (newer, _control) = stranger.introduce("tests").await.unwrap();
    for number in 0..20 {
        let (kind, item) = read_frame(&mut channel).await.unwrap().expect("the stream goes on");
        assert_eq!((kind, &item[..]), (kind::ITEM, number.to_string().as_bytes()));
    }
    drop(channel);
    timeout(secs(2), session.closed()).await.expect("the replaced session closes once it is idle");
    drop(newer);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn at_most_eight_replaced_sessions_stay_open() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let request = open_request("tests.Streams", "json", &[("stall", "")]);
    let begin = [&[0, 0], br#"{"after":1000,"pause":500}"#.as_slice()].concat();
    let mut sessions = Vec::new();
    // The session in use, eight replaced ones, and one replaced session too many.
    for _ in 0..10 {
        let (session, control) = stranger.introduce("tests").await.unwrap();
        let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
        channel.writer.write_all(frame(kind::STREAM, &begin)).await.unwrap();
        for expected in [kind::OPENED, kind::REPLY] {
            assert_eq!(read_frame(&mut channel).await.unwrap().unwrap().0, expected);
        }
        sessions.push((session, control, channel));
    }
    sleep(secs(10)).await;
    let (oldest, _control, _channel) = sessions.remove(0);
    let why = timeout(millis(1), oldest.closed()).await.expect("the oldest session is closed").to_string();
    assert!(why.contains("limit exceeded") && why.contains("replaced and closed: 8 newer"), "{why}");
    for (_, _, channel) in &mut sessions {
        for _ in 0..3 {
            assert_eq!(read_frame(channel).await.unwrap().expect("the stream continues").0, kind::ITEM);
        }
    }
    let counts = nodes[0].counts();
    // Nine sessions were replaced (`retired_sessions`), and one of them was closed early (`cut_sessions`).
    assert_eq!((counts.retired_sessions, counts.cut_sessions), (9, 1));

    // Closed sessions free their slots.
    drop(sessions.drain(..4));
    sleep(secs(2)).await;
    drop(stranger.introduce("tests").await.unwrap());
    sleep(secs(1)).await;
    assert_eq!(nodes[0].counts().cut_sessions, 1);
    drop(sessions);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_death_of_a_peer_aborts_streams_in_both_directions() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    let [host, guest] = nodes;
    let client = guest.client::<StreamsClient>();
    let (upload, uploaded) = stream(1);
    let mut download = client.double(uploaded, 2).await.unwrap();
    upload.send(1).await.unwrap();
    assert_eq!(download.recv().await, Ok(Some(2)));
    let (lost, numbers) = stream(1);
    let summing = spawn(async move { client.sum(0, numbers).await });
    lost.send(1).await.unwrap();
    sleep(millis(50)).await;

    mesh.network.crash("node-0");
    let start = Instant::now();
    let failure = download.recv().await.unwrap_err();
    assert_eq!(
        (failure.outcome(), failure.reason()),
        (Outcome::Unknown, Reason::ConnectionLost),
        "{failure}"
    );
    let failure = summing.await.unwrap().unwrap_err();
    assert_eq!(failure.failure().unwrap().outcome(), Outcome::Unknown, "{failure}");
    for sender in [upload, lost] {
        timeout(secs(2), sender.closed()).await.expect("the senders are notified");
        sender.send(1).await.unwrap_err();
    }
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());
    drop(host);
    TestMesh::shut_down([guest]).await;
}

/// Large frames that are waiting for memory use up the session's flow control window. They must leave enough
/// of the window for the frames whose memory is already reserved.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_concurrent_large_uploads_complete_over_quic() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest_over_quic(&mesh).await;
    let client = nodes[1].client::<StreamsClient>();
    client.ping().await.unwrap();
    // The host has capacity for 16 of the uploads, and 32 may wait.
    let uploads = (0..40).map(|_| client.weigh(Receiver::of((0..2).map(|_| "x".repeat(4_000_000)))));
    for weight in timeout(secs(60), join_all(uploads)).await.expect("the uploads do not deadlock") {
        assert_eq!(weight.unwrap(), 8_000_000);
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn large_uploads_wait_for_memory() {
    let mesh = TestMesh::new();
    let mut config = Config::default();
    // The smallest limit: capacity for one maximum-size frame.
    config.limits.large_frames_bytes_max = 0;
    let server = StreamsServer::new(StreamsService::default);
    let host = mesh.node("node-0").config(config).serve(server).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Streams", 1).await;
    let client = guest.client::<StreamsClient>();
    let uploads = (0..40).map(|_| client.weigh(Receiver::of(["x".repeat(4_000_000)])));
    for weight in join_all(uploads).await {
        assert_eq!(weight, Ok(4_000_000));
    }
    TestMesh::shut_down([guest, host]).await;
}

/// Each stream leaves the window of its channel full of unread items. All windows together are
/// larger than the window of the session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_large_items_block_no_calls_over_quic() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest_over_quic(&mesh).await;
    let client = nodes[1].client::<StreamsClient>();
    client.ping().await.unwrap();
    let mut unread = Vec::new();
    for _ in 0..16 {
        unread.push(client.blobs(4, 700_000).await.unwrap());
    }
    sleep(secs(2)).await;
    client.ping().await.unwrap();
    let late = unread.pop().unwrap();
    assert_eq!(late.collect().await.unwrap().len(), 4, "no item is lost");
    TestMesh::shut_down(nodes).await;
}

/// `Formless` represents all values that serde cannot encode, like a JSON map with non-string keys.
#[tokio::test(start_paused = true)]
async fn an_item_that_cannot_be_encoded_aborts_a_started_stream() {
    let mesh = TestMesh::new();
    let nodes = host_and_guest(&mesh).await;
    let mut download = nodes[1].client::<StreamsClient>().formless().await.unwrap();
    let failure = download.recv().await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::BadReply), "{failure}");
    TestMesh::shut_down(nodes).await;
}
