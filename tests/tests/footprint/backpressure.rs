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
/// The size of the whole stream: 1 GiB.
const ITEMS: u64 = 16 * 1024;
const GROWTH_MAX: u64 = 10 << 20;

#[qmesh::service(name = "tests.Well")]
trait Well {
    /// Sends a gigabyte, as fast as the caller reads it.
    async fn draw(&self, cx: &Context) -> Receiver<String>;
}

#[qmesh::service(name = "tests.Pipe")]
trait Pipe {
    /// Forwards the stream of `Well`.
    async fn draw(&self, cx: &Context) -> Result<Receiver<String>, Failure>;
}

#[derive(Clone, Default)]
struct Spring {
    drawn: Arc<AtomicU64>,
    saw_consumer_close: Arc<AtomicBool>,
}

struct Hose;

impl Well for Spring {
    async fn draw(&self, cx: &Context) -> Receiver<String> {
        let (sender, receiver) = stream(16);
        let own = self.clone();
        cx.spawn(async move {
            for _ in 0..ITEMS {
                if sender.send("x".repeat(ITEM_BYTES)).await.is_err() {
                    own.saw_consumer_close.store(true, Relaxed);
                    return;
                }
                own.drawn.fetch_add(1, Relaxed);
            }
            sender.finish();
        });
        receiver
    }
}

impl Pipe for Hose {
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
    let spring = Spring::default();
    let served = spring.clone();
    let well = WellServer::new(move || served.clone());
    let source = mesh.quic_node("source", None).serve(well).start().await?;
    let between = mesh.quic_node("between", Some(&source)).serve(PipeServer::new(|| Hose)).start().await?;
    let guest = mesh.quic_node("guest", Some(&source)).start().await?;
    let nodes = [source, between, guest];
    watch::agree(&nodes, secs(10)).await;
    let client = nodes[2].client::<PipeClient>();
    // A first run, so that memory which is allocated only once does not count.
    let mut items = client.draw().await?;
    for _ in 0..200 {
        ensure!(items.recv().await?.is_some_and(|item| item.len() == ITEM_BYTES), "an item is missing");
    }
    drop(items);
    let is_over = || spring.saw_consumer_close.load(Relaxed);
    watch::within(secs(30), "the producer learns that the consumer has gone", is_over).await;

    let (before, drawn_before) = (resident_bytes()?, spring.drawn.load(Relaxed));
    let mut items = client.draw().await?;
    let mut peak_growth = 0;
    for _ in 0..20 {
        sleep(millis(100)).await;
        peak_growth = peak_growth.max(resident_bytes()?.saturating_sub(before));
    }
    let drawn = spring.drawn.load(Relaxed) - drawn_before;
    println!(
        "1 GiB on offer, nothing read: {drawn} items of 64 KiB were drawn, memory grew by {} KiB",
        peak_growth / 1024
    );
    ensure!(peak_growth < GROWTH_MAX, "memory grew by {peak_growth} bytes");
    ensure!(drawn < ITEMS / 50, "{drawn} items were drawn though none was read");
    sleep(millis(500)).await;
    ensure!(spring.drawn.load(Relaxed) - drawn_before == drawn, "the producer was not blocked");

    // The producer resumes once the consumer reads again.
    for _ in 0..drawn + 100 {
        ensure!(items.recv().await?.is_some_and(|item| item.len() == ITEM_BYTES), "an item is missing");
    }
    drop(items);
    TestMesh::end(nodes).await;
    Ok(())
}
