//! References to services, entities and callbacks: the contracts and the mesh that their tests share.

#![expect(clippy::disallowed_methods, reason = "a spawned call runs while the test stops its endpoint")]

mod callbacks;
mod lives;
mod values;

use std::time::Duration;

use qmesh::{Reason, Remote, prelude::*, testing::Mesh};
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(20);

#[qmesh::service(name = "remote.Counter")]
trait Counter {
    async fn add(&mut self, amount: u64) -> u64;
    #[oneway]
    async fn bump(&mut self);
    /// Returns the node and the key, as `NODE/KEY`.
    #[idempotent]
    async fn place(&self, cx: &Context) -> String;
    #[idempotent]
    async fn slow(&self, millis: u64) -> u64;
    async fn explode(&mut self);
    async fn doubled(&self, numbers: Receiver<u64>) -> Receiver<u64>;
    async fn myself(&self, cx: &Context) -> Remote<CounterClient>;
    /// Calls another counter.
    async fn add_at(&self, cx: &Context, other: Remote<CounterClient>, amount: u64) -> Result<u64, Failure>;
    /// Echoes each reference.
    async fn echoed(&self, others: Receiver<Remote<CounterClient>>) -> Receiver<Remote<CounterClient>>;
}

#[derive(Default)]
struct Count(u64);

impl Counter for Count {
    async fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    async fn bump(&mut self) {
        self.0 += 1;
    }

    async fn place(&self, cx: &Context) -> String {
        format!("{}/{}", cx.node(), cx.key())
    }

    async fn slow(&self, millis: u64) -> u64 {
        sleep(Duration::from_millis(millis)).await;
        millis
    }

    async fn explode(&mut self) {
        panic!("intentional panic");
    }

    async fn doubled(&self, numbers: Receiver<u64>) -> Receiver<u64> {
        numbers.map(|number| 2 * number)
    }

    async fn myself(&self, cx: &Context) -> Remote<CounterClient> {
        cx.remote()
    }

    async fn add_at(&self, cx: &Context, other: Remote<CounterClient>, amount: u64) -> Result<u64, Failure> {
        other.client(cx).add(amount).await
    }

    async fn echoed(&self, others: Receiver<Remote<CounterClient>>) -> Receiver<Remote<CounterClient>> {
        others
    }
}

/// Builds three nodes that each serve a counter, so that a misrouted call would succeed and be noticed.
async fn counters() -> Mesh {
    // `furnish` configures each node's builder.
    Mesh::builder().furnish(|_, node| node.serve(CounterServer::new(Count::default))).build().await
}

/// Makes one call of every kind, and asserts that each fails immediately as stale. Returns the detail message
/// of the first failure.
async fn assert_stale(counter: &CounterClient) -> String {
    let started_at = Instant::now();
    let failures = [
        counter.add(1).await.unwrap_err(),
        counter.place().await.unwrap_err(),
        counter.bump().await.unwrap_err(),
        counter.doubled(Receiver::of([1])).await.unwrap_err(),
        counter.pinned().add(1).await.unwrap_err(),
        counter.with_codec(qmesh::Codec::Json).add(1).await.unwrap_err(),
    ];
    for failure in &failures {
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::Stale), "{failure}");
    }
    assert!(started_at.elapsed() < Duration::from_millis(50), "{:?}", started_at.elapsed());
    failures[0].detail().to_owned()
}
