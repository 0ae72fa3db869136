//! Streams that stall or saturate a link do not block other traffic.

use std::{
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::try_join_all;
use qmesh::{
    Address, Config, Receiver, ServiceClient as _,
    testing::{Mesh, MeshBuilder},
};
use qmesh_tests::{millis, secs, spawn};
use qmesh_transport::Link;
use tokio::time::{Instant, sleep, timeout};

static CHUNK: [u8; 1 << 16] = [7; 1 << 16];
/// A session window that seven channels would fill. `tests/e2e/networks/test_backpressure.py` uses the default window and
/// 1,024 streams.
const SESSION_WINDOW: u32 = 8 << 20;

#[qmesh::service(name = "tests.Files")]
pub(crate) trait Files {
    async fn download(&self, count: usize) -> Receiver<Bytes>;
    async fn echo(&self, chunks: Receiver<Bytes>) -> Receiver<Bytes>;
    /// Streams `count` items of 1 MiB.
    async fn large(&self, count: usize) -> Receiver<Bytes>;
    /// Returns the number of chunks that all downloads have produced.
    async fn sent(&self) -> usize;
}

#[derive(Default)]
struct FileService(Arc<AtomicUsize>);

impl Files for FileService {
    async fn download(&self, count: usize) -> Receiver<Bytes> {
        let sent = Arc::clone(&self.0);
        Receiver::of(chunks(count).inspect(move |_| _ = sent.fetch_add(1, Relaxed)))
    }

    async fn echo(&self, chunks: Receiver<Bytes>) -> Receiver<Bytes> {
        chunks
    }

    async fn large(&self, count: usize) -> Receiver<Bytes> {
        Receiver::of(std::iter::repeat_n(Bytes::from(vec![7; 1 << 20]), count))
    }

    async fn sent(&self) -> usize {
        self.0.load(Relaxed)
    }
}

fn chunks(count: usize) -> impl Iterator<Item = Bytes> {
    std::iter::repeat_n(Bytes::from_static(&CHUNK), count)
}

fn two_nodes(mut config: Config) -> MeshBuilder {
    config.quic.session_window = SESSION_WINDOW;
    config.call_timeout = secs(30);
    // `furnish` configures each node. Only node 0 serves.
    Mesh::builder().nodes(2).config(config).furnish(|site, node| {
        if site.number() == 0 { node.serve(FilesServer::new(FileService::default)) } else { node }
    })
}

async fn count(mut stream: Receiver<Bytes>) -> usize {
    let mut count = 0;
    while let Some(chunk) =
        timeout(secs(30), stream.recv()).await.expect("the next chunk arrives in time").unwrap()
    {
        assert!(chunk == CHUNK[..], "the received bytes differ");
        count += 1;
    }
    count
}

async fn time_download(client: &FilesClient, chunks: usize) -> Duration {
    let started_at = Instant::now();
    assert_eq!(count(client.download(chunks).await.unwrap()).await, chunks);
    started_at.elapsed()
}

/// Stalls downloads that fit into a channel's window, longer downloads, and uploads. Then resumes them in
/// reverse order.
async fn stall_and_resume(path: &str, listen: impl Fn(usize) -> String + Send + Sync + 'static) {
    let mesh = two_nodes(Config::default())
        .listen(move |site| listen(site.number()).parse::<Address>().unwrap())
        .build()
        .await;
    assert!(mesh.node(1).nodes().iter().any(|node| node.path.as_deref() == Some(path)));
    let client: FilesClient = mesh.client(1);
    let mut stalled = Vec::new();
    for length in [[16; 24], [32; 24]].concat() {
        stalled.push((client.download(length).await.unwrap(), length));
    }
    for _ in 0..12 {
        stalled.push((client.echo(Receiver::of(chunks(64))).await.unwrap(), 64));
    }
    time_download(&client, 128).await;
    while let Some((stream, length)) = stalled.pop() {
        assert_eq!(count(stream).await, length);
    }
    drop(client);
    mesh.shutdown().await;
}

async fn stalled_streams_do_not_block_others_over_quic() {
    stall_and_resume("quic", |_| "quic://127.0.0.1:0".to_owned()).await;
}

async fn stalled_streams_do_not_block_others_over_tcp() {
    stall_and_resume("tcp", |_| "tcp://127.0.0.1:0".to_owned()).await;
}

async fn stalled_streams_do_not_block_others_over_websocket() {
    stall_and_resume("ws", |_| "ws://127.0.0.1:0".to_owned()).await;
}

#[cfg(unix)]
async fn stalled_streams_do_not_block_others_over_a_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display().to_string();
    stall_and_resume("unix", move |number| format!("unix://{path}/{number}.sock")).await;
}

#[tokio::test]
async fn large_items_beyond_the_memory_limit_of_a_session_are_queued() {
    download_large_items(12).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_hundred_streams_of_large_items_share_the_memory_limit_of_a_session() {
    download_large_items(100).await;
}

/// Each stream has two items of 1 MiB, and the session has room for eight.
async fn download_large_items(streams: usize) {
    let mut config = Config::default();
    config.limits.large_frames_bytes_max = 8 << 20;
    config.call_timeout = secs(60);
    let mesh =
        Mesh::builder().nodes(2).config(config).listen(|_| "quic://127.0.0.1:0".parse::<Address>().unwrap());
    let mesh = mesh.furnish(|_, node| node.serve(FilesServer::new(FileService::default))).build().await;
    let client = mesh.client::<FilesClient>(1).at("node-0");
    let streams = try_join_all((0..streams).map(|_| client.large(2_usize))).await.unwrap();
    let reads = streams.into_iter().map(async |mut stream| {
        for _ in 0..2 {
            assert_eq!(stream.recv().await?.unwrap().len(), 1 << 20);
        }
        Ok::<_, qmesh::Failure>(())
    });
    timeout(secs(60), try_join_all(reads)).await.expect("all streams finish in time").unwrap();
    drop(client);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_thousand_stalled_streams_use_bounded_memory_and_do_not_slow_a_high_latency_link() {
    let mesh = two_nodes(Config::lan()).link(Link::with_delay(millis(25))).build().await;
    let client: FilesClient = mesh.client(1);
    let baseline = time_download(&client, 512).await;
    let stalled = try_join_all((0..1024).map(|_| client.download(1000))).await.unwrap();
    sleep(secs(10)).await;
    let buffered_bytes = (client.sent().await.unwrap() - 512) * CHUNK.len();
    assert!(
        buffered_bytes <= stalled.len() * (640 << 10) + SESSION_WINDOW as usize,
        "{buffered_bytes} bytes"
    );
    let with_stalled = time_download(&client, 512).await;
    assert!(
        with_stalled <= baseline + baseline / 10,
        "{with_stalled:?} with stalled streams, {baseline:?} without"
    );
    drop((stalled, client));
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_saturates_its_link_stays_alive_and_its_gossip_arrives() {
    let mesh = two_nodes(Config::local()).build().await;
    let client: FilesClient = mesh.client(1);
    mesh.network().set_bandwidth("node-0", "node-1", NonZeroU64::new(100_000));
    let streams = try_join_all((0..16).map(|_| client.download(4))).await.unwrap();
    let reading: Vec<_> = streams.into_iter().map(|stream| spawn(count(stream))).collect();
    let is_offered = || !mesh.node(1).directory().snapshot().endpoints("tests.Files").is_empty();
    for _ in 0..40 {
        // Over this link, sending one piece of each of the 16 streams takes 200 ms in total. The first
        // call needs two round trips, so the timeout allows 500 ms.
        timeout(millis(500), client.sent()).await.expect("the streams do not delay a call").unwrap();
        assert!(is_offered());
        sleep(millis(100)).await;
    }
    tokio::join!(mesh.stop(0), async {
        sleep(millis(100)).await;
        assert!(!is_offered(), "the streams delayed the announcement of the drain");
        mesh.network().set_bandwidth("node-0", "node-1", None);
    });
    assert_eq!(try_join_all(reading).await.unwrap(), [4; 16]);
    drop(client);
    mesh.shutdown().await;
}

on_both_runtimes!(
    stalled_streams_do_not_block_others_over_quic,
    stalled_streams_do_not_block_others_over_tcp,
    stalled_streams_do_not_block_others_over_websocket
);
#[cfg(unix)]
on_both_runtimes!(stalled_streams_do_not_block_others_over_a_unix_socket);
