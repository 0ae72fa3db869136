//! A consumer that does not read stops the producer two hops away, and no buffer between them
//! grows. The test has a process of its own, since it measures the memory of the process.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use anyhow::{Result, ensure};
use qmesh::{Context, Failure, Receiver, stream};
use qmesh_tests::{TestMesh, millis, resident_bytes, secs, watch};
use tokio::time::sleep;

use crate::{is_isolated, run_isolated};

const ITEM_BYTES: usize = 64 * 1024;
/// The number of items in the stream, which total 1 GiB.
const ITEMS: u64 = 16 * 1024;
const GROWTH_MAX: u64 = 10 << 20;

/// The producer.
#[qmesh::service(name = "tests.Well")]
trait Well {
    /// Sends a gigabyte, as fast as the caller reads it.
    async fn draw(&self, cx: &Context) -> Receiver<String>;
}

/// The service between the producer and the consumer.
#[qmesh::service(name = "tests.Pipe")]
trait Pipe {
    /// Forwards the stream of `Well`.
    async fn draw(&self, cx: &Context) -> Result<Receiver<String>, Failure>;
}

#[derive(Clone, Default)]
struct Producer {
    produced: Arc<AtomicU64>,
    saw_consumer_close: Arc<AtomicBool>,
}

struct Forwarder;

impl Well for Producer {
    async fn draw(&self, cx: &Context) -> Receiver<String> {
        let (sender, receiver) = stream(16);
        let producer = self.clone();
        cx.spawn(async move {
            for _ in 0..ITEMS {
                if sender.send("x".repeat(ITEM_BYTES)).await.is_err() {
                    producer.saw_consumer_close.store(true, Relaxed);
                    return;
                }
                producer.produced.fetch_add(1, Relaxed);
            }
            sender.finish();
        });
        receiver
    }
}

impl Pipe for Forwarder {
    async fn draw(&self, cx: &Context) -> Result<Receiver<String>, Failure> {
        cx.client::<WellClient>().draw().await
    }
}

#[tokio::test]
async fn a_consumer_two_hops_away_that_does_not_read_stops_the_producer() -> Result<()> {
    if !is_isolated() {
        return run_isolated("backpressure::a_consumer_two_hops_away_that_does_not_read_stops_the_producer")
            .await;
    }
    let mesh = TestMesh::new();
    let producer = Producer::default();
    let served = producer.clone();
    let well = WellServer::new(move || served.clone());
    let source = mesh.quic_node("source", None).serve(well).start().await?;
    let between =
        mesh.quic_node("between", Some(&source)).serve(PipeServer::new(|| Forwarder)).start().await?;
    let consumer = mesh.quic_node("guest", Some(&source)).start().await?;
    let nodes = [source, between, consumer];
    watch::converged(&nodes, secs(10)).await;
    let client = nodes[2].client::<PipeClient>();
    // A first run, so that memory which is allocated only once does not count.
    let mut items = client.draw().await?;
    for _ in 0..200 {
        ensure!(items.recv().await?.is_some_and(|item| item.len() == ITEM_BYTES), "an item is missing");
    }
    drop(items);
    let saw_close = || producer.saw_consumer_close.load(Relaxed);
    watch::within(secs(30), "the producer learns that the consumer has gone", saw_close).await;

    let (before, produced_before) = (resident_bytes()?, producer.produced.load(Relaxed));
    let mut items = client.draw().await?;
    let mut peak_growth = 0;
    for _ in 0..20 {
        sleep(millis(100)).await;
        peak_growth = peak_growth.max(resident_bytes()?.saturating_sub(before));
    }
    let produced = producer.produced.load(Relaxed) - produced_before;
    println!(
        "1 GiB on offer, nothing read: {produced} items of 64 KiB were drawn, memory grew by {} KiB",
        peak_growth / 1024
    );
    ensure!(peak_growth < GROWTH_MAX, "memory grew by {peak_growth} bytes");
    ensure!(produced < ITEMS / 50, "{produced} items were produced although none was read");
    sleep(millis(500)).await;
    ensure!(producer.produced.load(Relaxed) - produced_before == produced, "the producer was not blocked");

    // The producer resumes once the consumer reads again.
    for _ in 0..produced + 100 {
        ensure!(items.recv().await?.is_some_and(|item| item.len() == ITEM_BYTES), "an item is missing");
    }
    drop(items);
    TestMesh::shut_down(nodes).await;
    Ok(())
}
