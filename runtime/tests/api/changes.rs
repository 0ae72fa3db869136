//! Watching a service for changes of its state.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use qmesh::{Reason, Server, prelude::*, testing::Mesh};
use tokio::time::{sleep, timeout};

const NAME: &str = "a.Counter";

#[qmesh::service(name = "a.Counter")]
trait Counter {
    async fn read(&self) -> u64;
    async fn add(&mut self);
    #[oneway]
    async fn nudge(&mut self);
    async fn add_slowly(&mut self, cx: &Context);
    async fn add_shared(&self, cx: &Context);
    async fn add_later(&self, cx: &Context);
    async fn explode(&self);
    async fn add_and_explode(&mut self);
    async fn add_and_echo(&mut self, items: Receiver<u8>) -> Receiver<u8>;
}

#[derive(Default)]
struct Count(Arc<AtomicU64>);

impl Counter for Count {
    async fn read(&self) -> u64 {
        self.0.load(Relaxed)
    }

    async fn add(&mut self) {
        self.0.fetch_add(1, Relaxed);
    }

    async fn nudge(&mut self) {
        self.add().await;
    }

    async fn add_slowly(&mut self, cx: &Context) {
        cx.changed();
        sleep(secs(1)).await;
        self.add().await;
    }

    async fn add_shared(&self, cx: &Context) {
        self.0.fetch_add(1, Relaxed);
        cx.changed();
    }

    async fn add_later(&self, cx: &Context) {
        let (count, signal) = (Arc::clone(&self.0), cx.change_signal());
        cx.spawn(async move {
            sleep(secs(1)).await;
            count.fetch_add(1, Relaxed);
            signal.changed();
        });
    }

    async fn explode(&self) {
        panic!("intentional panic")
    }

    async fn add_and_explode(&mut self) {
        self.add().await;
        self.explode().await;
    }

    async fn add_and_echo(&mut self, items: Receiver<u8>) -> Receiver<u8> {
        self.add().await;
        items
    }
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn counter_server() -> Server<CounterContract, Count> {
    CounterServer::new(Count::default)
}

/// Builds a mesh in which `node-0` serves nothing, and `hosts` further nodes serve the counter.
async fn mesh_of(hosts: usize, server: fn() -> Server<CounterContract, Count>) -> Mesh {
    // `furnish` configures each node's builder, and `site` identifies the node.
    let mesh = Mesh::builder().nodes(1 + hosts).furnish(move |site, node| match site.number() {
        0 => node,
        _ => node.serve(server()),
    });
    mesh.build().await
}

/// Counts the change notifications that arrive until the stream has been idle for longer than one long poll.
async fn count_changes(changes: &mut Receiver<()>) -> usize {
    for count in 0..100 {
        match timeout(secs(100), changes.recv()).await {
            Ok(item) => assert_eq!(item, Ok(Some(()))),
            Err(_quiet) => return count,
        }
    }
    panic!("the stream never became idle");
}

#[tokio::test(start_paused = true)]
async fn each_change_yields_one_item_and_a_read_yields_none() {
    let mesh = mesh_of(1, counter_server).await;
    for node in mesh.nodes() {
        let (counter, mut changes) = (node.client::<CounterClient>(), node.changes(NAME).await.unwrap());
        counter.read().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 0);
        counter.add().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 1);
        counter.nudge().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 1);
        counter.add_shared().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 1);
        counter.add_later().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 1);
        let (added, notified) = tokio::join!(counter.add_slowly(), count_changes(&mut changes));
        assert_eq!((added, notified), (Ok(()), 1), "`cx.changed()` adds nothing to a `&mut self` call");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_changes_are_merged_into_one_item_per_watcher() {
    let mesh = mesh_of(1, counter_server).await;
    let (node, counter) = (mesh.node(0), mesh.client::<CounterClient>(0));
    let (mut first, mut second) = (node.changes(NAME).await.unwrap(), node.changes(NAME).await.unwrap());
    for _ in 0..50 {
        counter.add().await.unwrap();
    }
    sleep(secs(1)).await;
    assert_eq!((count_changes(&mut first).await, count_changes(&mut second).await), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_job_is_a_change_only_if_it_calls_changed() {
    async fn tick(count: &mut Count, cx: &Context) {
        if count.0.fetch_add(1, Relaxed) == 3 {
            cx.changed();
        }
    }
    let mesh = mesh_of(1, || counter_server().every(secs(20), tick)).await;
    assert_eq!(count_changes(&mut mesh.node(0).changes(NAME).await.unwrap()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_restart_is_a_change_and_the_watch_continues() {
    let mesh = mesh_of(1, counter_server).await;
    let (counter, mut changes) = (mesh.client::<CounterClient>(0), mesh.node(0).changes(NAME).await.unwrap());
    counter.explode().await.unwrap_err();
    assert_eq!(count_changes(&mut changes).await, 1);
    counter.add().await.unwrap();
    assert_eq!(count_changes(&mut changes).await, 1);
}

#[tokio::test(start_paused = true)]
async fn all_instances_are_watched_as_they_come_and_go() {
    let mesh = mesh_of(2, counter_server).await;
    let (counter, mut changes) = (mesh.client::<CounterClient>(0), mesh.node(0).changes(NAME).await.unwrap());
    for host in ["node-1", "node-2"] {
        counter.at(host).add().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 1);
    }
    mesh.stop(1).await;
    assert_ne!(count_changes(&mut changes).await, 0);
    mesh.crash(2);
    assert_ne!(count_changes(&mut changes).await, 0);
    mesh.restart(2).await;
    assert_ne!(count_changes(&mut changes).await, 0);
    counter.add().await.unwrap();
    assert_eq!(count_changes(&mut changes).await, 1);
}

#[tokio::test(start_paused = true)]
async fn entities_are_watched_and_reading_them_is_not_a_change() {
    let mesh = mesh_of(2, || CounterServer::per_key(|_| Count::default()).idle_timeout(secs(10))).await;
    // Wait for the service, because a service with entities enters the directory later than its node.
    sleep(secs(30)).await;
    let (counter, mut changes) = (mesh.client::<CounterClient>(0), mesh.node(0).changes(NAME).await.unwrap());
    for key in ["a", "b", "c", "d"] {
        let entity = counter.by_key(key);
        entity.read().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 0, "activation and passivation are not changes");
        entity.add().await.unwrap();
        assert_eq!(count_changes(&mut changes).await, 2, "the call and the passivation are changes");
        assert_eq!(entity.read().await, Ok(0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_is_reported_while_the_streams_of_its_call_are_open() {
    let mesh = mesh_of(1, counter_server).await;
    let (counter, mut changes) = (mesh.client::<CounterClient>(0), mesh.node(0).changes(NAME).await.unwrap());
    let (_sender, sent) = qmesh::stream(1);
    let _echoed = counter.add_and_echo(sent).await.unwrap();
    assert_eq!(count_changes(&mut changes).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_first_change_of_an_entity_is_a_change() {
    let mesh = mesh_of(1, || CounterServer::per_key(|_| Count::default())).await;
    sleep(secs(30)).await;
    let (counter, mut changes) = (mesh.client::<CounterClient>(0), mesh.node(0).changes(NAME).await.unwrap());
    counter.by_key("a").add_and_explode().await.unwrap_err();
    assert_eq!(count_changes(&mut changes).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_with_its_node() {
    let mesh = mesh_of(1, counter_server).await;
    let node = mesh.node(0);
    let mut changes = node.changes(NAME).await.unwrap();
    node.shutdown().await;
    while let Ok(item) = changes.recv().await {
        assert_eq!(item, Some(()), "the stream must fail, not finish: changes may still happen");
    }
    assert_eq!(node.changes(NAME).await.unwrap_err().reason(), Reason::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn dropped_watches_free_their_slots() {
    let mesh = mesh_of(1, counter_server).await;
    let node = mesh.node(0);
    // Open more watches in total than a peer may hold at a time.
    for _ in 0..1100 {
        let changes = node.changes(NAME).await.unwrap();
        sleep(Duration::from_millis(5)).await;
        drop(changes);
    }
    assert_eq!(count_changes(&mut node.changes(NAME).await.unwrap()).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_change_during_a_partition_is_reported_after_it_heals() {
    let mesh = mesh_of(1, counter_server).await;
    let mut changes = mesh.node(0).changes(NAME).await.unwrap();
    for outage in [1, 5, 60] {
        mesh.cut(0, 1);
        mesh.client::<CounterClient>(1).add().await.unwrap();
        let _while_cut = timeout(secs(outage), count_changes(&mut changes)).await;
        mesh.heal();
        assert_ne!(count_changes(&mut changes).await, 0, "after {outage} s");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_reader_on_another_thread_never_misses_the_last_change() {
    let identity = Identity::issued_by(&qmesh::Authority::ephemeral("home").unwrap());
    let node = Node::builder("alone").identity(identity).memory(&qmesh::MemoryNetwork::new(1));
    let node = node.serve(counter_server()).start().await.unwrap();
    let (counter, mut changes) = (node.client::<CounterClient>(), node.changes(NAME).await.unwrap());
    for round in 1..=100 {
        let writer = counter.clone();
        let writing = node.spawn(async move {
            for _ in 0..10 {
                writer.nudge().await.unwrap();
                writer.add_shared().await.unwrap();
            }
        });
        while counter.read().await.unwrap() != round * 20 {
            timeout(secs(30), changes.recv()).await.expect("a change was lost").unwrap();
        }
        writing.await.unwrap();
    }
}
