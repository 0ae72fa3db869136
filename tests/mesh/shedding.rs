//! Load shedding rejects the calls that would be late, and no others.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use qmesh::{Failure, ServiceClient as _, testing::Mesh};
use qmesh_tests::{millis, secs};
use tokio::{sync::Mutex, time::sleep};

#[qmesh::service(name = "tests.Press")]
pub(crate) trait Press {
    async fn slow(&mut self, ms: u64);
    async fn fast(&mut self);
    /// Uses a connection that all entities share, for 50 ms.
    async fn write(&mut self);
    async fn read(&self);
}

#[derive(Clone, Default)]
struct Shared {
    runs: Arc<AtomicUsize>,
    connection: Arc<Mutex<()>>,
}

impl Press for Shared {
    async fn slow(&mut self, ms: u64) {
        self.runs.fetch_add(1, Relaxed);
        sleep(millis(ms)).await;
    }

    async fn fast(&mut self) {}

    async fn write(&mut self) {
        self.read().await;
    }

    async fn read(&self) {
        let _connection = self.connection.lock().await;
        sleep(millis(50)).await;
    }
}

async fn start(has_entities: bool) -> (Mesh, PressClient, Arc<AtomicUsize>) {
    let shared = Shared::default();
    let runs = Arc::clone(&shared.runs);
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| {
        let shared = shared.clone();
        match site.number() {
            0 if has_entities => node.serve(PressServer::per_key(move |_| shared.clone())),
            0 => node.serve(PressServer::new(move || shared.clone())),
            _ => node,
        }
    });
    let mesh = mesh.build().await;
    let press = mesh.client::<PressClient>(1).by_key("hot");
    press.fast().await.unwrap();
    (mesh, press, runs)
}

/// Makes calls at an interval, and counts the successful ones.
async fn answered(calls: u32, interval: Duration, call: impl AsyncFn(u32) -> Result<(), Failure>) -> usize {
    let delayed = async |number| {
        sleep(interval * number).await;
        call(number).await
    };
    join_all((0..calls).map(delayed)).await.into_iter().flatten().count()
}

#[tokio::test(start_paused = true)]
async fn hardly_any_change_takes_effect_behind_a_timeout() {
    for has_entities in [false, true] {
        for (ms, timeout) in [(50, 1000), (20, 100), (300, 1000)] {
            let (_mesh, press, runs) = start(has_entities).await;
            let count =
                answered(240, millis(ms) / 4, async |_| press.slow(ms).timeout(millis(timeout)).await).await;
            let runs = runs.load(Relaxed);
            assert!(count >= 54 && runs <= count + 2, "{ms} of {timeout} ms: {count} answered, {runs} ran");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn neither_an_outlier_nor_a_slow_method_sheds_fast_calls() {
    for has_entities in [false, true] {
        let (_mesh, press, _) = start(has_entities).await;
        let after_outlier = async |number| press.slow(if number == 0 { 1000 } else { 5 }).retries(0).await;
        assert_eq!(answered(150, millis(10), after_outlier).await, 150);
        let behind_slow = async |number| match number {
            0..6 => press.slow(250).await,
            _ => press.fast().retries(0).await,
        };
        assert_eq!(answered(150, millis(10), behind_slow).await, 150);
        let cheap_arguments = async |number| press.slow(if number < 3 { 3000 } else { 1 }).await;
        assert_eq!(answered(100, millis(1), cheap_arguments).await, 100);
    }
}

#[tokio::test(start_paused = true)]
async fn an_entity_admits_all_calls_while_they_fit_their_deadline() {
    let (_mesh, press, _) = start(true).await;
    // The last call waits for 9 of its 10 seconds.
    assert_eq!(answered(100, millis(10), async |_| press.slow(100).retries(0).await).await, 100);
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_does_not_shed_other_keys() {
    let (mesh, press, _) = start(true).await;
    let cold = mesh.client::<PressClient>(1).by_key("cold");
    let (_, count) = tokio::join!(
        answered(200, millis(10), async |_| press.slow(50).timeout(secs(1)).await),
        answered(20, millis(100), async |_| cold.slow(50).timeout(millis(100)).retries(0).await),
    );
    assert_eq!(count, 20);
}

#[tokio::test(start_paused = true)]
async fn a_queue_within_concurrent_handlers_is_shed_too() {
    let interval = millis(50) / 4;
    let (_mesh, press, _) = start(false).await;
    let reads = answered(400, interval, async |_| press.read().timeout(secs(1)).await).await;
    let (mesh, ..) = start(true).await;
    let entity = |number: u32| mesh.client::<PressClient>(1).by_key(&number.to_string());
    let writes = answered(400, interval, async |number| entity(number).write().timeout(secs(1)).await).await;
    assert!(reads >= 90 && writes >= 90, "{reads} reads and {writes} writes of 100");
}

#[tokio::test(start_paused = true)]
async fn the_shedding_of_concurrent_calls_can_be_turned_off() {
    let server = PressServer::new(Shared::default).shed_concurrent_calls(false);
    let press = PressClient::local(server).await.unwrap();
    let is_late = |failure: &Failure| assert_eq!(failure.reason(), qmesh::Reason::DeadlineExceeded);
    let read = async |_| press.read().timeout(secs(1)).await.inspect_err(is_late);
    assert!(answered(200, millis(10), read).await < 200);
}
