//! A session uses the cheapest working path, and upgrades when a better one appears. Each node listens on two
//! in-memory paths; the second stands for TCP.

use std::future::ready;
use std::time::Duration;

use qmesh::{
    Address, Authority, Identity, Node,
    testing::{Mesh, MeshBuilder, each_seed, seeds},
};
use qmesh_test_support::{size, wait::poll};
use qmesh_tests::{TestMesh, millis, secs, spawn, work};
use tokio::time::{Instant, sleep, timeout};

/// Two callers and a node with the service. Cutting the link between two nodes blocks only their first path.
fn mesh(seed: u64) -> MeshBuilder {
    // `furnish` configures each node whenever that node starts or restarts.
    Mesh::builder().nodes(3).seed(seed).furnish(|site, node| {
        let node = node.listen(Address::memory(format!("{}+tcp", site.name())));
        if site.number() == 2 { node.serve(work::server()) } else { node }
    })
}

/// The path of the session with a peer.
fn path(node: &Node, peer: &str) -> Option<String> {
    node.nodes().into_iter().find(|other| other.name == peer)?.path
}

/// Waits until the session with a peer uses this path. Returns how long that took.
async fn wait_for_path(node: &Node, peer: &str, wanted: &str) -> Duration {
    let start = Instant::now();
    let what = format!("the path to {peer} is {wanted}");
    poll(secs(60), millis(5), &what, || ready(path(node, peer).as_deref() == Some(wanted))).await;
    start.elapsed()
}

#[test]
fn a_session_leaves_a_blocked_path_and_comes_back_without_a_failed_call() {
    each_seed(seeds(size::cases(0..2), std::env::var("QMESH_SEED").ok()), async |seed| {
        let mesh = mesh(seed).build().await;
        let (caller, server) = (mesh.node(0), mesh.node(2));
        wait_for_path(&caller, "node-2", "memory").await;

        mesh.cut(0, 2);
        let took = wait_for_path(&caller, "node-2", "tcp").await;
        // The session times out after a second.
        assert!(took < secs(1) + secs(1), "the next path was in use after {took:?}");
        wait_for_path(&server, "node-0", "tcp").await;
        sleep(secs(10)).await;
        let info = caller.nodes().into_iter().find(|node| node.name == "node-2").unwrap();
        assert!(info.blocked.contains_key("unix"), "the blocked path is reported: {info:?}");

        // From here on no call fails.
        let client: work::WorkClient = caller.client();
        let long_client = client.clone();
        let long_call = spawn(async move { long_client.pause(50_000).timeout(secs(55)).retries(0).await });
        let calling = spawn(async move {
            for _ in 0..4000 {
                client.pause(5).await.unwrap();
            }
        });
        sleep(secs(1)).await;
        mesh.heal();
        let took = wait_for_path(&caller, "node-2", "memory").await;
        assert!(took < secs(40), "the better path was taken after {took:?}");
        wait_for_path(&server, "node-0", "memory").await;
        calling.await.unwrap();
        long_call.await.unwrap().expect("the old session finishes its calls");
        mesh.shutdown().await;
    });
}

#[test]
fn both_nodes_keep_the_same_session_regardless_of_the_paths_they_dial() {
    each_seed(seeds(0..12, None), async |seed| {
        let mesh = mesh(seed).build().await;
        // The nodes detect the failure at different times, and both redial.
        for _ in 0..3 {
            mesh.cut(0, 1);
            sleep(millis(900 + seed * 40)).await;
            mesh.heal();
            sleep(millis(700)).await;
        }
        sleep(secs(45)).await;
        assert_eq!(path(&mesh.node(0), "node-1").as_deref(), Some("memory"));
        assert_eq!(path(&mesh.node(1), "node-0").as_deref(), Some("memory"));
        mesh.shutdown().await;
    });
}

#[tokio::test(start_paused = true)]
async fn failed_dials_back_off_with_jitter() {
    let mesh = TestMesh::new();
    let foreign_identity = Identity::issued_by(&Authority::ephemeral("other").unwrap());
    let wall = mesh.network.bind("wall", foreign_identity.credentials("wall").unwrap()).unwrap();
    // `hidden` announces the address `wall`, where every handshake fails. Only `caller` can reach that
    // address, and it keeps dialling because gossip says that `hidden` is alive.
    mesh.network.cut("node-0", "wall");
    mesh.network.cut("caller", "hidden");
    let nodes = [
        mesh.node("node-0").start().await.unwrap(),
        mesh.node("hidden").advertise(Address::memory("wall")).start().await.unwrap(),
        mesh.node("caller").start().await.unwrap(),
    ];
    let mut dials = Vec::new();
    while dials.len() < 20 {
        drop(timeout(secs(60), wall.listener().accept()).await.unwrap().unwrap());
        dials.push(Instant::now());
    }
    let delays: Vec<_> = dials.windows(2).map(|pair| pair[1] - pair[0]).collect();
    let (shortest, longest) = (*delays[8..].iter().min().unwrap(), *delays[8..].iter().max().unwrap());
    assert!(shortest > delays[0] + millis(500), "the delays grow: {delays:?}");
    assert!(longest > shortest + millis(100), "the delays differ: {delays:?}");
    TestMesh::shut_down(nodes).await;
}

size::also_in_full!(a_session_leaves_a_blocked_path_and_comes_back_without_a_failed_call);
