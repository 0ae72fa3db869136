//! Streams of large items: zero-copy items, and streams that yield to calls.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use qmesh::{Config, Node, Reason, Receiver, stream};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn};
use qmesh_transport::Link;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

#[qmesh::service(name = "tests.Bulk")]
pub(crate) trait Bulk {
    /// Sends a [`chunk`] of each size.
    async fn chunks(&self, sizes: Vec<usize>) -> Receiver<Bytes>;
    async fn echo(&self, chunks: Receiver<Bytes>) -> Receiver<Bytes>;
    /// Sends the numbers from 0 upwards, for as long as they are received.
    async fn numbers(&self) -> Receiver<Small>;
    /// Sends one text of 300,000 bytes.
    async fn text(&self) -> Receiver<String>;
    /// Receives until the stream ends, and returns whether it has failed.
    async fn has_failed(&self, items: Receiver<PanicsOnDecode>) -> bool;
    async fn ping(&self);
}

/// A value whose `Deserialize` panics.
#[derive(Debug, Serialize, Deserialize)]
#[serde(from = "u8")]
pub(crate) struct PanicsOnDecode(u8);

impl From<u8> for PanicsOnDecode {
    fn from(number: u8) -> Self {
        assert!(number == 0, "{EXPECTED_PANIC}");
        Self(number)
    }
}

/// A number that can always be encoded, but cannot be decoded above 255.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "u8")]
pub(crate) struct Small(u64);

impl From<u8> for Small {
    fn from(number: u8) -> Self {
        Self(number.into())
    }
}

struct BulkService {
    /// Gets a message when the sender of `numbers` learns that the receiver has stopped.
    stopped: tokio::sync::mpsc::Sender<()>,
}

impl Bulk for BulkService {
    async fn chunks(&self, sizes: Vec<usize>) -> Receiver<Bytes> {
        Receiver::of(sizes.into_iter().map(chunk))
    }

    async fn echo(&self, chunks: Receiver<Bytes>) -> Receiver<Bytes> {
        chunks
    }

    async fn numbers(&self) -> Receiver<Small> {
        let ((sender, receiver), stopped) = (stream(64), self.stopped.clone());
        spawn(async move {
            let mut number = 0;
            while sender.send(Small(number)).await.is_ok() {
                number += 1;
            }
            stopped.send(()).await.unwrap();
        });
        receiver
    }

    async fn text(&self) -> Receiver<String> {
        Receiver::of(["x".repeat(300_000)])
    }

    async fn has_failed(&self, items: Receiver<PanicsOnDecode>) -> bool {
        items.collect().await.is_err()
    }

    async fn ping(&self) {}
}

/// A byte pattern that reveals a lost, duplicated or reordered part.
fn chunk(size: usize) -> Bytes {
    (0..251).cycle().skip(size % 251).take(size).collect()
}

/// A serving node (`node-0`) and a calling node (`guest`), with a client on the calling node.
struct Pair {
    nodes: [Node; 2],
    client: BulkClient,
    /// Gets a message when the service stops sending the stream of `numbers`.
    stopped: tokio::sync::mpsc::Receiver<()>,
}

async fn pair(mesh: &TestMesh, config: Config) -> Pair {
    let (sender, stopped) = tokio::sync::mpsc::channel(1);
    let server = BulkServer::new(move || BulkService { stopped: sender.clone() });
    let nodes = mesh.host_and_guest(|host| host.config(config).serve(server)).await;
    Pair { client: nodes[1].client(), nodes, stopped }
}

#[tokio::test(start_paused = true)]
async fn bytes_of_all_sizes_come_back_whole_and_in_order() {
    let Pair { nodes, client, .. } = pair(&TestMesh::new(), Config::default()).await;
    let sizes = [0, 65_535, 65_536, 1, 65_537, 65_536, 1 << 20, 7, 300_000];
    let echoed = client.echo(Receiver::of(sizes.map(chunk))).await.unwrap().collect().await.unwrap();
    assert!(echoed == sizes.map(chunk), "the echoed bytes differ");

    let mut with_oversized_item = client.chunks(vec![65_536, 5 << 20]).await.unwrap();
    assert!(with_oversized_item.recv().await.unwrap() == Some(chunk(65_536)));
    assert_eq!(with_oversized_item.recv().await.unwrap_err().reason(), Reason::TooLarge);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_item_that_cannot_be_read_ends_the_stream_after_the_items_before_it() {
    let Pair { nodes, client, mut stopped } = pair(&TestMesh::new(), Config::default()).await;
    let mut numbers = client.numbers().await.unwrap();
    for number in 0..=255 {
        assert_eq!(numbers.recv().await.unwrap(), Some(Small(number)));
    }
    assert_eq!(numbers.recv().await.unwrap_err().reason(), Reason::BadReply);
    // The sender is stopped even though the receiver still exists.
    timeout(secs(1), stopped.recv()).await.unwrap().unwrap();
    assert!(numbers.recv().now_or_never().unwrap().is_err(), "a stream that failed never looks complete");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_item_that_makes_its_reader_panic_ends_the_stream_and_not_the_handler() {
    expect_panics();
    let Pair { nodes, client, .. } = pair(&TestMesh::new(), Config::default()).await;
    assert!(client.has_failed(Receiver::of([PanicsOnDecode(0), PanicsOnDecode(1)])).await.unwrap());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn receivers_abandoned_while_decoding_a_large_item_block_no_other_stream() {
    let Pair { nodes, client, .. } = pair(&TestMesh::new(), Config::default()).await;
    let mut unfinished = Vec::new();
    for _ in 0..40 {
        unfinished.push(client.text().await.unwrap());
    }
    sleep(secs(1)).await;
    // Each receiver starts to decode its item. The blocking pool cannot decode that many items at once.
    unfinished.retain_mut(|texts| texts.recv().now_or_never().is_none());
    let mut other = client.text().await.unwrap();
    assert_eq!(timeout(secs(5), other.recv()).await.unwrap().unwrap().unwrap().len(), 300_000);
    for mut texts in unfinished {
        assert_eq!(texts.recv().await.unwrap().unwrap().len(), 300_000, "a cancelled `recv` loses nothing");
    }
    TestMesh::shut_down(nodes).await;
}

/// Makes a call every millisecond, without waiting for the responses. While calls are this frequent, the node
/// paces its streams: it slows them down, so that they do not delay the calls.
async fn call_forever(client: &BulkClient) -> ! {
    loop {
        let client = client.clone();
        spawn(async move { client.ping().await });
        sleep(millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_paced_stream_does_not_wait_for_a_long_one() {
    let mesh = TestMesh::new();
    let Pair { nodes, client, .. } = pair(&mesh, Config::default()).await;
    mesh.network.set_link_one_way("node-0", "guest", Link::with_delay(millis(1)));
    let long = async { client.chunks(vec![1 << 20; 8]).await.unwrap().collect().await.unwrap() };
    let short = async {
        sleep(millis(5)).await;
        let began = Instant::now();
        client.chunks(vec![20_000]).await.unwrap().collect().await.unwrap();
        began.elapsed()
    };
    tokio::select! {
        biased;
        _ = long => panic!("the short stream has waited for the long one"),
        took = short => assert!(took <= millis(8), "{took:?}"),
        _ = call_forever(&client) => {}
    }
    TestMesh::shut_down(nodes).await;
}

/// How long a download of 4 MiB takes in virtual time, on a path with this round trip.
async fn time_download(round_trip: Duration, pace_streams: bool, has_calls: bool) -> Duration {
    let (mesh, mut config) = (TestMesh::new(), Config::default());
    config.limits.pace_streams = pace_streams;
    let Pair { nodes, client, .. } = pair(&mesh, config).await;
    mesh.network.set_link_one_way("node-0", "guest", Link::with_delay(round_trip));
    let sizes: Vec<_> = (0..64).map(|number| 65_500 + number).collect();
    let began = Instant::now();
    let chunks = tokio::select! {
        biased;
        chunks = async { client.chunks(sizes.clone()).await.unwrap().collect().await.unwrap() } => chunks,
        never = call_forever(&client), if has_calls => never,
    };
    let took = began.elapsed();
    assert!(chunks.into_iter().eq(sizes.into_iter().map(chunk)), "the received bytes differ");
    TestMesh::shut_down(nodes).await;
    took
}

#[tokio::test(start_paused = true)]
async fn a_stream_yields_only_to_frequent_calls_and_arrives_whole() {
    let short = millis(1);
    let baseline = time_download(short, false, false).await;
    assert!(time_download(short, true, true).await > baseline + millis(5), "the stream was not paced");
    assert_eq!(time_download(short, true, false).await, baseline, "without calls");
    assert_eq!(time_download(short, false, true).await, baseline, "with pacing turned off");
}

#[tokio::test(start_paused = true)]
async fn pacing_delays_a_stream_on_a_high_latency_path_by_only_a_few_round_trips() {
    let long = millis(20);
    let (baseline, beside_calls) =
        (time_download(long, false, false).await, time_download(long, true, true).await);
    assert!(beside_calls <= baseline + 6 * long, "{beside_calls:?} beside calls, {baseline:?} alone");
}
