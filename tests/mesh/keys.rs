//! Calls by key: routing to an instance, and handover of keys between instances.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    Context, Node, RestartPolicy, ServiceClient,
    testing::{Mesh, each_seed, seeds},
};
use qmesh_test_support::size;
use qmesh_tests::{
    Background, EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn, watch,
    work::{self, WorkClient},
};
use tokio::time::sleep;

/// The node that serves each of a hundred keys.
async fn owners(node: &Node) -> Vec<String> {
    let client = node.client::<WorkClient>();
    let mut owners = Vec::new();
    for key in 0..100 {
        owners.push(client.by_key(&format!("key-{key}")).whoami().await.unwrap());
    }
    owners
}

#[tokio::test(start_paused = true)]
async fn all_calls_for_a_key_go_to_one_instance_and_few_keys_move_when_the_set_changes() {
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = Mesh::builder().nodes(5).furnish(|site, node| match site.number() {
        0 => node,
        _ => node.serve(work::server()),
    });
    let mesh = mesh.build().await;
    let before = owners(&mesh.node(0)).await;
    let share = |name: &str| before.iter().filter(|owner| *owner == name).count();
    assert!((1..5).all(|number| share(&format!("node-{number}")) > 10), "{before:?}");
    for number in 0..5 {
        assert_eq!(owners(&mesh.node(number)).await, before, "all callers agree, including the instances");
    }
    mesh.crash(4);
    // `agree` waits for membership to converge.
    mesh.agree(secs(10)).await;
    for (owner, after) in before.iter().zip(owners(&mesh.node(0)).await) {
        assert!(after != "node-4" && (*owner == after || owner == "node-4"), "{owner} -> {after}");
    }
    mesh.restart(4).await;
    mesh.agree(secs(10)).await;
    assert_eq!(owners(&mesh.node(1)).await, before, "the keys move back");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_instance_without_weight_owns_no_key() {
    let mesh = TestMesh::new();
    let heavy = mesh.node("node-0").serve(work::server().weight(3)).start().await.unwrap();
    let light = mesh.node("light").serve(work::server()).start().await.unwrap();
    let idle = mesh.node("idle").serve(work::server().weight(0)).start().await.unwrap();
    let nodes = [heavy, light, idle];
    watch::converged(&nodes, secs(10)).await;
    let owners = owners(&nodes[2]).await;
    let share = |name: &str| owners.iter().filter(|owner| *owner == name).count();
    assert_eq!(share("idle"), 0);
    assert!(share("node-0") > 60 && share("light") > 10, "{owners:?}");
    TestMesh::shut_down(nodes).await;
}

/// Records which handlers run concurrently for a key.
#[qmesh::service(name = "tests.Desk")]
pub(crate) trait Desk {
    /// Runs for `millis` milliseconds, and returns the name of the node.
    #[idempotent]
    async fn sit(&self, cx: &Context, millis: u64) -> String;
    /// Panics.
    async fn fall(&self);
}

#[derive(Clone, Default)]
struct DeskService(Arc<Mutex<RunningHandlers>>);

#[derive(Default)]
struct RunningHandlers {
    /// The nodes whose handlers run, by key.
    nodes: BTreeMap<String, Vec<String>>,
    /// The keys that had handlers running on two nodes at once.
    overlaps: Vec<String>,
}

impl Desk for DeskService {
    async fn sit(&self, cx: &Context, millis: u64) -> String {
        let (key, node) = (cx.key().to_owned(), cx.node().to_owned());
        {
            let mut desk_service = self.0.lock();
            let nodes = desk_service.nodes.entry(key.clone()).or_default();
            nodes.push(node.clone());
            let overlaps_with_other_node = nodes.iter().any(|other| *other != node);
            if overlaps_with_other_node {
                let overlap = format!("{key}: {nodes:?}");
                desk_service.overlaps.push(overlap);
            }
        }
        let _guard = HandlerGuard(self.clone(), key, node.clone());
        sleep(Duration::from_millis(millis)).await;
        node
    }

    async fn fall(&self) {
        panic!("{EXPECTED_PANIC}");
    }
}

impl DeskService {
    /// A slow `started` hook.
    async fn open(&mut self, _cx: &Context) {
        sleep(secs(8)).await;
    }
}

/// Removes a handler from the records when it is dropped. Holds the key and the node.
struct HandlerGuard(DeskService, String, String);

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        let mut desk_service = self.0.0.lock();
        let nodes = desk_service.nodes.entry(std::mem::take(&mut self.1)).or_default();
        if let Some(index) = nodes.iter().position(|node| *node == self.2) {
            nodes.remove(index);
        }
    }
}

#[test]
fn a_new_instance_serves_a_key_only_after_its_calls_at_the_old_instance_finish() {
    each_seed(seeds(size::cases(0..2), std::env::var("QMESH_SEED").ok()), async |seed| {
        let desk_service = DeskService::default();
        let served = desk_service.clone();
        let mesh = Mesh::builder().nodes(4).seed(seed).furnish(move |site, node| match site.number() {
            0 => node,
            _ => {
                let desk_service = served.clone();
                node.serve(DeskServer::new(move || desk_service.clone()))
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
        assert_eq!(
            desk_service.0.lock().overlaps,
            Vec::<String>::new(),
            "two instances served one key at the same time"
        );
        drop(client);
        mesh.shutdown().await;
    });
}

/// Fails an instance while one of its `&self` calls runs, and checks that the key moves only after that call.
/// The instance leaves the directory at once, whether it restarts or has failed permanently.
async fn fail_during_a_call(restart: RestartPolicy) {
    expect_panics();
    let (mesh, desk_service) = (TestMesh::new(), DeskService::default());
    let serve = async |name: &str| {
        let desk_service = desk_service.clone();
        let server =
            DeskServer::new(move || desk_service.clone()).started(DeskService::open).restart(restart);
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
    assert_eq!(desk_service.0.lock().overlaps, Vec::<String>::new());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_moves_only_after_the_calls_of_a_restarting_instance_finish() {
    fail_during_a_call(RestartPolicy { intensity: 5, ..RestartPolicy::default() }).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_moves_only_after_the_calls_of_a_failed_instance_finish() {
    fail_during_a_call(RestartPolicy { intensity: 0, ..RestartPolicy::default() }).await;
}

/// The new node makes calls before it has discovered the old node.
#[tokio::test(start_paused = true)]
async fn a_new_node_does_not_serve_keys_that_are_in_use_elsewhere() {
    let (mesh, desk_service) = (TestMesh::new(), DeskService::default());
    let serve = async |name: &str| {
        let desk_service = desk_service.clone();
        mesh.node(name).serve(DeskServer::new(move || desk_service.clone())).start().await.unwrap()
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
    let mut owners = Vec::new();
    for call in calls {
        owners.push(call.await.unwrap().unwrap());
    }
    assert_eq!(desk_service.0.lock().overlaps, Vec::<String>::new());
    assert!(owners[20..].iter().any(|owner| owner == "new"), "{owners:?}");
    TestMesh::shut_down([old, new]).await;
}

/// Records the numbers that arrive for each key, in order.
#[qmesh::service(name = "tests.Journal")]
pub(crate) trait Journal {
    #[oneway]
    async fn note(&mut self, cx: &Context, number: u64);
    /// Returns the numbers recorded for the key, after `millis` milliseconds.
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

/// Starts a 3 s call for each of twenty keys on `node-0`. Then starts the node `new`, which takes over some
/// of these keys, and whose queue has `queue` slots. Returns `node-0`, the calling node and `new`.
async fn moving_keys(mesh: &TestMesh, queue: usize) -> [Node; 3] {
    let old = mesh.node("node-0").serve(JournalServer::new(Notes::default)).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Journal", 1).await;
    let journal = guest.client::<JournalClient>();
    // After this first keyed call, the instance serves further keys without a delay.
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
    TestMesh::shut_down(nodes).await;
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
    journal.at("new").notes(0_u64).timeout(millis(50)).retries(0).await.expect("the queue has a free slot");
    TestMesh::shut_down(nodes).await;
}

/// Only the call for the moving key waits.
#[tokio::test(start_paused = true)]
async fn a_slow_call_blocks_only_its_own_key() {
    let mesh = TestMesh::new();
    let old = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 1).await;
    let work = guest.client::<WorkClient>();
    // After this first keyed call, the instance serves further keys without a delay.
    work.by_key("first").whoami().await.unwrap();
    let slow: Vec<_> = (0..20).map(|key| spawn(work.by_key(&format!("key-{key}")).pause(4000_u64))).collect();
    sleep(millis(100)).await;
    let new = mesh.node("new").serve(work::server()).start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 2).await;
    let (mut immediate, mut delayed) = (0, 0);
    for key in 0..40 {
        let start = tokio::time::Instant::now();
        let owner = work.by_key(&format!("key-{key}")).whoami().await.unwrap();
        if owner == "new" && start.elapsed() > secs(1) {
            assert!(key < 20, "a key without a running call was delayed");
            delayed += 1;
        } else if owner == "new" {
            immediate += 1;
        }
    }
    assert!(
        delayed == 1 && immediate > 5,
        "expected one delayed call: {delayed} delayed, {immediate} immediate"
    );
    for call in slow {
        assert_eq!(call.await.unwrap().unwrap(), "node-0");
    }
    TestMesh::shut_down([old, new, guest]).await;
}

size::also_in_full!(a_new_instance_serves_a_key_only_after_its_calls_at_the_old_instance_finish);
