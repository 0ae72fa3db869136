//! Nodes with shards (worker threads that the node owns): thread placement, restarts, and cleanup after
//! shutdown.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{Config, Context, Node, NodeBuilder, Receiver, ServiceClient};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, watch};
use tokio::time::{Instant, sleep, timeout};

/// `shared`, `patient` (which sleeps first), `exclusive` and `spawned` (from a task) return the name of the
/// thread that they run on.
#[qmesh::service(name = "tests.Thread")]
pub(crate) trait Thread {
    async fn shared(&self) -> String;
    async fn patient(&self) -> String;
    async fn exclusive(&mut self) -> String;
    async fn spawned(&self, cx: &Context) -> String;
    async fn count(&self, up_to: u64) -> Receiver<u64>;
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    #[oneway]
    async fn note(&mut self, number: u64);
    async fn noted(&mut self) -> Vec<u64>;
    async fn panic(&mut self);
}

#[derive(Default)]
struct ThreadService(Vec<u64>);

fn thread() -> String {
    std::thread::current().name().unwrap_or_default().to_owned()
}

impl Thread for ThreadService {
    async fn shared(&self) -> String {
        thread()
    }

    async fn patient(&self) -> String {
        sleep(millis(2)).await;
        thread()
    }

    async fn exclusive(&mut self) -> String {
        thread()
    }

    async fn spawned(&self, cx: &Context) -> String {
        let (name_tx, name_rx) = tokio::sync::oneshot::channel();
        cx.spawn(async move { drop(name_tx.send(thread())) });
        name_rx.await.unwrap()
    }

    async fn count(&self, up_to: u64) -> Receiver<u64> {
        Receiver::of(0..up_to)
    }

    async fn sum(&self, mut numbers: Receiver<u64>) -> u64 {
        let mut sum = 0;
        while let Ok(Some(number)) = numbers.recv().await {
            sum += number;
        }
        sum
    }

    async fn note(&mut self, number: u64) {
        self.0.push(number);
    }

    async fn noted(&mut self) -> Vec<u64> {
        self.0.clone()
    }

    async fn panic(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }
}

fn sharded(builder: NodeBuilder, shards: usize) -> NodeBuilder {
    let mut config = Config::default();
    config.shards = shards;
    builder.config(config)
}

/// Starts a node that serves on its shards (the host), and a node that calls from its shards (the guest).
async fn host_and_guest(mesh: &TestMesh, shards: usize) -> [Node; 2] {
    let server = ThreadServer::new(ThreadService::default).on_shard();
    let host = sharded(mesh.quic_node("host", None), shards).serve(server).start().await.unwrap();
    let guest = sharded(mesh.quic_node("guest", Some(&host)), shards).start().await.unwrap();
    watch::endpoints(&guest, "tests.Thread", 1).await;
    [host, guest]
}

#[tokio::test]
async fn a_service_and_its_tasks_stay_on_one_shard_across_restarts() {
    expect_panics();
    let mesh = TestMesh::new();
    let [host, guest] = host_and_guest(&mesh, 2).await;
    let client = guest.client::<ThreadClient>();
    let shard = client.shared().await.unwrap();
    assert!(shard.starts_with("qmesh-shard-"), "{shard}");
    for run in ["first", "second"] {
        for node in [&host, &guest] {
            let client = node.client::<ThreadClient>();
            assert_eq!(client.shared().await.unwrap(), shard, "{run} run");
            assert_eq!(client.patient().await.unwrap(), shard, "{run} run");
            assert_eq!(client.exclusive().await.unwrap(), shard, "{run} run");
            assert_eq!(client.spawned().await.unwrap(), shard, "{run} run");
        }
        client.panic().await.unwrap_err();
    }
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test]
async fn other_services_and_tasks_run_where_the_node_was_started() {
    let mesh = TestMesh::new();
    let builder = sharded(mesh.quic_node("host", None), 1).serve(ThreadServer::new(ThreadService::default));
    let host = builder.start().await.unwrap();
    let client = host.client::<ThreadClient>();
    assert_eq!(client.shared().await.unwrap(), thread());
    assert_eq!(host.spawn(async { thread() }).await.unwrap(), "qmesh-shard-0");
    TestMesh::shut_down([host]).await;

    let plain = mesh.quic_node("plain", None).serve(ThreadServer::new(ThreadService::default).on_shard());
    let plain = plain.start().await.unwrap();
    assert_eq!(
        plain.client::<ThreadClient>().shared().await.unwrap(),
        thread(),
        "a node without shards runs the service on the current thread"
    );
    assert_eq!(plain.spawn(async { thread() }).await.unwrap(), thread());
    TestMesh::shut_down([plain]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_of_every_shape_work_between_shards() {
    let mesh = TestMesh::new();
    for shards in [1, 3] {
        let [host, guest] = host_and_guest(&mesh, shards).await;
        let calls = (0..8).map(|_| {
            let client = guest.client::<ThreadClient>();
            guest.spawn(async move {
                for _ in 0..200 {
                    client.shared().await.unwrap();
                }
                assert!(client.count(100).await.unwrap().collect().await.unwrap().into_iter().eq(0..100));
                assert_eq!(client.sum(Receiver::of(0..=100)).await.unwrap(), 5050);
            })
        });
        for done in join_all(calls).await {
            done.unwrap();
        }
        let pinned = guest.client::<ThreadClient>().pinned();
        for number in 0..2000 {
            pinned.note(number).await.unwrap();
        }
        assert!(pinned.noted().await.unwrap().into_iter().eq(0..2000), "the sends arrive in order");
        TestMesh::shut_down([host, guest]).await;
    }
}

#[tokio::test]
async fn a_sharded_node_frees_its_address_even_if_shut_down_from_a_shard() {
    let mesh = TestMesh::new();
    let [host, guest] = host_and_guest(&mesh, 2).await;
    let (address, client) = (host.addresses().remove(0), guest.client::<ThreadClient>());
    let shutdown_task = host.spawn({
        let host = host.clone();
        async move { host.shutdown().await }
    });
    // Ignore the result, because the task is cancelled when its shard stops.
    drop(timeout(Duration::from_secs(10), shutdown_task).await.unwrap());
    host.shutdown().await;
    client.shared().timeout(millis(200)).await.unwrap_err();
    // The address is free once the last tasks of the old node are dropped.
    let again = TestMesh::start_once_free(|| {
        let server = ThreadServer::new(ThreadService::default).on_shard();
        sharded(mesh.quic_node("host", None), 1).listen(address.clone()).serve(server)
    });
    let again = again.await;
    client.shared().await.unwrap();
    TestMesh::shut_down([again, guest]).await;
}

#[tokio::test]
async fn a_sharded_node_that_is_dropped_closes_its_sessions() {
    let mesh = TestMesh::new();
    let [host, guest] = host_and_guest(&mesh, 2).await;
    let client = guest.client::<ThreadClient>();
    client.shared().await.unwrap();
    let start = Instant::now();
    drop(host);
    while client.shared().timeout(millis(50)).await.is_ok() {}
    let is_gone = || !guest.nodes().iter().any(|node| node.name == "host" && node.connected);
    watch::within(Duration::from_secs(5), "the session with the dropped node has ended", is_gone).await;
    // Gossip alone would notice only after 10 s.
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    TestMesh::shut_down([guest]).await;
}
