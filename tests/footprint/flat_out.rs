//! A pinned client makes 100,000 one-way sends at full speed over QUIC, to a slower service. They are handled
//! in order, and only a bounded number is queued. The test runs both nodes in a process of its own, since it
//! measures their memory.

use std::{
    hint::black_box,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{AcqRel, Relaxed},
        },
    },
};

use anyhow::{Result, ensure};
use qmesh::ServiceClient as _;
use qmesh_tests::{TestMesh, millis, resident_bytes, secs, spawn, watch};
use tokio::time::{Instant, timeout};

use crate::{is_isolated, run_isolated};

const SENDS: u64 = 100_000;
/// The payload size of a send. All sends total 100 MB.
const PAYLOAD_BYTES: usize = 1000;
/// Maximum memory growth of both nodes: a queue of 1024 sends, the data in flight in the sessions, and pooled
/// buffers.
const GROWTH_MAX: u64 = 24 << 20;

#[qmesh::service(name = "tests.Belt")]
trait Belt {
    /// Handles one send after the other.
    #[oneway]
    async fn put(&mut self, number: u64, ballast: String);
    /// Returns how many sends were handled, once all earlier ones are.
    async fn count(&mut self) -> u64;
}

#[derive(Clone, Default)]
struct SlowService {
    handled: Arc<AtomicU64>,
    out_of_order: Arc<AtomicBool>,
}

impl Belt for SlowService {
    async fn put(&mut self, number: u64, ballast: String) {
        // Burn CPU time, so that the service is slower than the client.
        for _ in 0..3 {
            black_box(ballast.bytes().map(u64::from).sum::<u64>());
        }
        let expected = self.handled.fetch_add(1, AcqRel);
        self.out_of_order.fetch_or(number != expected, Relaxed);
    }

    async fn count(&mut self) -> u64 {
        self.handled.load(Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn slow_sends_at_full_speed_are_handled_in_order_in_bounded_memory() -> Result<()> {
    if !is_isolated() {
        return run_isolated("flat_out::slow_sends_at_full_speed_are_handled_in_order_in_bounded_memory")
            .await;
    }
    let mesh = TestMesh::new();
    let slow_service = SlowService::default();
    let served = slow_service.clone();
    let belt = BeltServer::new(move || served.clone());
    let serving = mesh.quic_node("serving", None).serve(belt).start().await?;
    let caller = mesh.quic_node("guest", Some(&serving)).start().await?;
    let nodes = [serving, caller];
    watch::converged(&nodes, secs(10)).await;
    let client = nodes[1].client::<BeltClient>().pinned();
    client.count().await?;

    let before = resident_bytes()?;
    let ballast = "x".repeat(PAYLOAD_BYTES);
    let start = Instant::now();
    let sending = spawn(async move {
        let mut backlog_max = 0;
        for number in 0..SENDS {
            client.put(number, ballast.clone()).timeout(secs(60)).await?;
            backlog_max = backlog_max.max(number + 1 - slow_service.handled.load(Relaxed).min(number + 1));
        }
        let sent_after = start.elapsed();
        let handled = client.count().timeout(secs(60)).await?;
        ensure!(handled == SENDS, "{handled} were handled");
        ensure!(!slow_service.out_of_order.load(Relaxed), "some were handled out of order");
        Ok((sent_after, backlog_max))
    });
    tokio::pin!(sending);
    let mut peak = before;
    let (sent_after, backlog_max) = loop {
        if let Ok(sent) = timeout(millis(10), &mut sending).await {
            break sent??;
        }
        peak = peak.max(resident_bytes()?);
    };
    let (took, grown) = (start.elapsed(), peak - before);
    println!(
        "{SENDS} sends of {PAYLOAD_BYTES} bytes: sent after {sent_after:.1?}, handled after {took:.1?}; \
         at most {backlog_max} waited, \
         memory of both sides grew by {} KiB",
        grown >> 10
    );
    ensure!(backlog_max > 1000, "only {backlog_max} sends were queued: the sender was not ahead");
    ensure!(grown < GROWTH_MAX, "memory grew by {grown} bytes");
    TestMesh::shut_down(nodes).await;
    Ok(())
}
