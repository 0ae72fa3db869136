//! Calls by key: routing to an instance, and handover of keys between instances.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    Context, Node, RestartPolicy, ServiceClient,
    testing::{Mesh, each_seed, seeds},
};
use qmesh_tests::{
    Background, EXPECTED, TestMesh, expect_panics, millis, secs, spawn, watch,
    work::{self, WorkClient},
};
use tokio::time::sleep;

async fn homes(node: &Node) -> Vec<String> {
    let client = node.client::<WorkClient>();
    let mut homes = Vec::new();
    for key in 0..100 {
        homes.push(client.by_key(&format!("key-{key}")).whoami().await.unwrap());
    }
    homes
}

#[tokio::test(start_paused = true)]
async fn all_calls_for_a_key_go_to_one_instance_and_few_keys_move_when_the_set_changes() {
    let mesh = Mesh::builder().nodes(5).furnish(|site, node| match site.number() {
        0 => node,
        _ => node.serve(work::server()),
    });
    let mesh = mesh.build().await;
    let before = homes(&mesh.node(0)).await;
    let share = |name: &str| before.iter().filter(|home| *home == name).count();
    assert!((1..5).all(|number| share(&format!("node-{number}")) > 10), "{before:?}");
    for number in 0..5 {
        assert_eq!(homes(&mesh.node(number)).await, before, "all callers agree, including the instances");
    }
    mesh.crash(4);
    mesh.agree(secs(10)).await;
    for (home, after) in before.iter().zip(homes(&mesh.node(0)).await) {
        assert!(after != "node-4" && (*home == after || home == "node-4"), "{home} -> {after}");
    }
    mesh.restart(4).await;
    mesh.agree(secs(10)).await;
    assert_eq!(homes(&mesh.node(1)).await, before, "the keys move back");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_instance_without_weight_owns_no_key() {
    let mesh = TestMesh::new();
    let heavy = mesh.node("node-0").serve(work::server().weight(3)).start().await.unwrap();
    let light = mesh.node("light").serve(work::server()).start().await.unwrap();
    let idle = mesh.node("idle").serve(work::server().weight(0)).start().await.unwrap();
    let nodes = [heavy, light, idle];
    watch::agree(&nodes, secs(10)).await;
    let homes = homes(&nodes[2]).await;
    let share = |name: &str| homes.iter().filter(|home| *home == name).count();
    assert_eq!(share("idle"), 0);
    assert!(share("node-0") > 60 && share("light") > 10, "{homes:?}");
    TestMesh::end(nodes).await;
}

/// Records which handlers run concurrently for a key.
#[qmesh::service(name = "tests.Desk")]
pub(crate) trait Desk {
    #[idempotent]
    async fn sit(&self, cx: &Context, millis: u64) -> String;
    /// Panics.
    async fn fall(&self);
}

#[derive(Clone, Default)]
struct Seats(Arc<Mutex<Taken>>);

#[derive(Default)]
struct Taken {
    /// The nodes whose handlers run, by key.
    nodes: BTreeMap<String, Vec<String>>,
    /// The keys that had handlers running on two nodes at once.
    overlaps: Vec<String>,
}

impl Desk for Seats {
    async fn sit(&self, cx: &Context, millis: u64) -> String {
        let (key, node) = (cx.key().to_owned(), cx.node().to_owned());
        {
            let mut seats = self.0.lock();
            let nodes = seats.nodes.entry(key.clone()).or_default();
            nodes.push(node.clone());
            let are_two = nodes.iter().any(|other| *other != node);
            if are_two {
                let two = format!("{key}: {nodes:?}");
                seats.overlaps.push(two);
            }
        }
        let _leave = SeatGuard(self.clone(), key, node.clone());
        sleep(Duration::from_millis(millis)).await;
        node
    }

    async fn fall(&self) {
        panic!("{EXPECTED}");
    }
}

impl Seats {
    async fn open(&mut self, _cx: &Context) {
        sleep(secs(8)).await;
    }
}

struct SeatGuard(Seats, String, String);

impl Drop for SeatGuard {
    fn drop(&mut self) {
        let mut seats = self.0.0.lock();
        let nodes = seats.nodes.entry(std::mem::take(&mut self.1)).or_default();
        if let Some(index) = nodes.iter().position(|node| *node == self.2) {
            nodes.remove(index);
        }
    }
}

#[test]
fn a_key_begins_at_its_new_instance_after_the_calls_at_the_old_one() {
    each_seed(seeds(0..2, std::env::var("QMESH_SEED").ok()), async |seed| {
        let seats = Seats::default();
        let served = seats.clone();
        let mesh = Mesh::builder().nodes(4).seed(seed).furnish(move |site, node| match site.number() {
            0 => node,
            _ => {
                let seats = served.clone();
                node.serve(DeskServer::new(move || seats.clone()))
            }
        });
        let mesh = mesh.build().await;
        let client = mesh.client::<DeskClient>(0);
        let load: Vec<_> = (0..30_u64)
            .map(|key| {
                let client = client.by_key(&format!("key-{key}"));
                let call = move || {
                    let client = client.clone();
                    async move { client.sit(key * 20).await }
                };
                Background::start(2, millis(3), call)
            })
            .collect();
        for number in 1..4 {
            sleep(secs(2)).await;
            mesh.stop(number).await;
            sleep(millis(700)).await;
            mesh.restart(number).await;
        }
        sleep(secs(2)).await;
        for load in load {
            load.stop().await.assert_no_failure();
        }
        assert_eq!(seats.0.lock().overlaps, Vec::<String>::new(), "two instances served one key at a time");
        drop(client);
        mesh.shutdown().await;
    });
}

/// A service that is restarting or has failed permanently leaves the directory, while `&self` calls of its
/// previous run continue.
async fn fail_under_a_call(restart: RestartPolicy) {
    expect_panics();
    let (mesh, seats) = (TestMesh::new(), Seats::default());
    let serve = async |name: &str| {
        let seats = seats.clone();
        let server = DeskServer::new(move || seats.clone()).started(Seats::open).restart(restart);
        mesh.node(name).serve(server).start().await.unwrap()
    };
    let nodes = [serve("node-0").await, serve("one").await, mesh.node("guest").start().await.unwrap()];
    let guest = &nodes[2];
    watch::endpoints(guest, "tests.Desk", 2).await;
    let desk = guest.client::<DeskClient>();
    let mut key = 0;
    while desk.by_key(&key.to_string()).sit(0_u64).await.unwrap() != "one" {
        key += 1;
    }
    let slow = spawn(desk.by_key(&key.to_string()).sit(5000_u64));
    sleep(millis(100)).await;
    desk.at("one").fall().await.unwrap_err();
    watch::endpoints(guest, "tests.Desk", 1).await;
    let start = tokio::time::Instant::now();
    assert_eq!(desk.by_key(&key.to_string()).sit(0_u64).await.unwrap(), "node-0");
    assert!(start.elapsed() > secs(4), "{:?}", start.elapsed());
    assert_eq!(slow.await.unwrap().unwrap(), "one");
    assert_eq!(seats.0.lock().overlaps, Vec::<String>::new());
    TestMesh::end(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_moves_only_after_the_calls_of_a_restarting_instance_finish() {
    fail_under_a_call(RestartPolicy::default()).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_moves_only_after_the_calls_of_a_failed_instance_finish() {
    fail_under_a_call(RestartPolicy { intensity: 0, ..RestartPolicy::default() }).await;
}

/// The new node calls before it has discovered the other node.
#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_started_takes_no_key_of_others() {
    let (mesh, seats) = (TestMesh::new(), Seats::default());
    let serve = async |name: &str| {
        let seats = seats.clone();
        mesh.node(name).serve(DeskServer::new(move || seats.clone())).start().await.unwrap()
    };
    let old = serve("node-0").await;
    let sit = |node: &Node, millis: u64| -> Vec<_> {
        let desk = node.client::<DeskClient>();
        (0..20).map(|key| spawn(desk.by_key(&format!("key-{key}")).sit(millis))).collect()
    };
    let mut calls = sit(&old, 4000);
    sleep(secs(2)).await;
    let new = serve("new").await;
    calls.extend(sit(&new, 10));
    let mut homes = Vec::new();
    for call in calls {
        homes.push(call.await.unwrap().unwrap());
    }
    assert_eq!(seats.0.lock().overlaps, Vec::<String>::new());
    assert!(homes[20..].iter().any(|home| home == "new"), "{homes:?}");
    TestMesh::end([old, new]).await;
}

/// Records the numbers that arrive for each key, in order.
#[qmesh::service(name = "tests.Journal")]
pub(crate) trait Journal {
    #[oneway]
    async fn note(&mut self, cx: &Context, number: u64);
    /// Returns the notes for the key, after `millis` milliseconds.
    async fn notes(&self, cx: &Context, millis: u64) -> Vec<u64>;
}

#[derive(Default)]
struct Notes(BTreeMap<String, Vec<u64>>);

impl Journal for Notes {
    async fn note(&mut self, cx: &Context, number: u64) {
        self.0.entry(cx.key().to_owned()).or_default().push(number);
    }

    async fn notes(&self, cx: &Context, millis: u64) -> Vec<u64> {
        sleep(Duration::from_millis(millis)).await;
        self.0.get(cx.key()).cloned().unwrap_or_default()
    }
}

/// Twenty keys have a 3 s call running on `node-0`. Some of them belong to `new`, whose queue has `queue`
/// slots.
async fn moving_keys(mesh: &TestMesh, queue: usize) -> [Node; 3] {
    let old = mesh.node("node-0").serve(JournalServer::new(Notes::default)).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Journal", 1).await;
    let journal = guest.client::<JournalClient>();
    // After this call, the instance accepts keys immediately.
    journal.by_key("first").notes(0_u64).await.unwrap();
    for key in 0..20 {
        drop(spawn(journal.by_key(&format!("key-{key}")).notes(3000_u64)));
    }
    sleep(millis(100)).await;
    let server = JournalServer::new(Notes::default).queue(queue);
    let new = mesh.node("new").serve(server).start().await.unwrap();
    watch::endpoints(&guest, "tests.Journal", 2).await;
    [old, guest, new]
}

#[tokio::test(start_paused = true)]
async fn calls_for_a_key_keep_their_order_while_it_moves() {
    let mesh = TestMesh::new();
    let nodes = moving_keys(&mesh, 16).await;
    let journal = nodes[1].client::<JournalClient>();
    let note = |key| {
        let pinned = journal.by_key(&format!("key-{key}")).pinned();
        spawn(async move {
            for number in 0..100_u64 {
                pinned.note(number).await.unwrap();
            }
            pinned.notes(0_u64).await.unwrap()
        })
    };
    for notes in (0..20).map(note).collect::<Vec<_>>() {
        assert_eq!(notes.await.unwrap(), (0..100).collect::<Vec<_>>());
    }
    TestMesh::end(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_leave_the_queue_while_their_key_moves() {
    let mesh = TestMesh::new();
    let nodes = moving_keys(&mesh, 4).await;
    let journal = nodes[1].client::<JournalClient>();
    let mut cancelled = 0;
    for key in 0..20 {
        let call = journal.by_key(&format!("key-{key}")).notes(0_u64);
        cancelled += u32::from(tokio::time::timeout(millis(20), call).await.is_err());
    }
    assert!(cancelled >= 4, "{cancelled} calls had to wait");
    sleep(millis(100)).await;
    journal.at("new").notes(0_u64).timeout(millis(50)).retries(0).await.expect("the queue has room");
    TestMesh::end(nodes).await;
}

/// Only the call for the moving key waits.
#[tokio::test(start_paused = true)]
async fn a_slow_call_blocks_only_its_own_key() {
    let mesh = TestMesh::new();
    let old = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 1).await;
    let work = guest.client::<WorkClient>();
    // After this call, the instance accepts keys immediately.
    work.by_key("first").whoami().await.unwrap();
    let slow: Vec<_> = (0..20).map(|key| spawn(work.by_key(&format!("key-{key}")).pause(4000_u64))).collect();
    sleep(millis(100)).await;
    let new = mesh.node("new").serve(work::server()).start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 2).await;
    let (mut at_once, mut late) = (0, 0);
    for key in 0..40 {
        let start = tokio::time::Instant::now();
        let home = work.by_key(&format!("key-{key}")).whoami().await.unwrap();
        if home == "new" && start.elapsed() > secs(1) {
            assert!(key < 20, "a key without a running call was delayed");
            late += 1;
        } else if home == "new" {
            at_once += 1;
        }
    }
    assert!(late == 1 && at_once > 5, "expected one delayed call: {late} delayed, {at_once} immediate");
    for call in slow {
        assert_eq!(call.await.unwrap().unwrap(), "node-0");
    }
    TestMesh::end([old, new, guest]).await;
}
