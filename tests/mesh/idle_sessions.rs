//! In a mesh of more than 16 nodes, a node keeps sessions with a few neighbours. Other sessions close when
//! idle, without affecting callers.

use std::collections::BTreeSet;

use qmesh::{Address, Config, Node, ServiceClient as _, directory::SeedSource};
use qmesh_tests::{TestMesh, millis, secs, spawn, watch, work};
use tokio::time::{Instant, sleep};

/// Too many nodes for a full mesh.
const NODES: usize = 20;

/// Starts the nodes, and waits until they have discovered each other. All but the first serve `tests.Work`.
async fn mesh(config: Config) -> Vec<Node> {
    let (mesh, mut nodes) = (TestMesh::new(), Vec::new());
    for number in 0..NODES {
        let builder = mesh.node(&format!("node-{number}")).config(config.clone());
        let builder = if number == 0 { builder } else { builder.serve(work::server()) };
        nodes.push(builder.start().await.unwrap());
    }
    watch::converged(&nodes, secs(60)).await;
    nodes
}

fn sessions(node: &Node) -> usize {
    node.traffic().sessions.len()
}

#[tokio::test(start_paused = true)]
async fn an_idle_mesh_keeps_few_sessions_and_complete_directories() {
    let nodes = mesh(Config::default()).await;
    sleep(secs(90)).await;
    for node in &nodes {
        assert!((2..=6).contains(&sessions(node)), "{} has {} sessions", node.name(), sessions(node));
        assert_eq!(node.directory().snapshot().nodes().len(), NODES);
    }
    // A node can still reach every other node, and calls are again spread over the instances.
    let client: work::WorkClient = nodes[0].client();
    let mut served = BTreeSet::new();
    for _ in 0..400 {
        served.insert(client.whoami().await.unwrap());
        sleep(millis(20)).await;
    }
    // The test does not require all instances, because an instance whose first call was slow may not get
    // another call soon.
    assert!(served.len() > NODES * 3 / 4, "{served:?}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_no_call_fails_while_idle_sessions_close() {
    let nodes = mesh(Config::default()).await;
    let client: work::WorkClient = nodes[0].client();
    // This call outlasts the idle timeout, on an otherwise unused session.
    let long = client.at(nodes[11].name()).pause(45_000).timeout(secs(60));
    let long = spawn(long.into_future());
    let began = Instant::now();
    while began.elapsed() < secs(120) {
        for node in &nodes[1..] {
            assert_eq!(client.at(node.name()).whoami().await.unwrap(), node.name());
        }
        // Wait long enough for all idle sessions to close before the next calls.
        sleep(secs(38)).await;
    }
    assert_eq!(long.await.unwrap().unwrap(), nodes[11].name());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_departure_promptly_reaches_nodes_without_a_session() {
    let nodes = mesh(Config::lan()).await;
    sleep(secs(50)).await;
    assert!(nodes.iter().all(|node| sessions(node) <= 6), "idle sessions have closed");
    nodes[5].shutdown().await;
    for node in nodes.iter().filter(|node| node.name() != "node-5") {
        watch::until(node, secs(1), "node-5 has left", |seen| seen.nodes().len() == NODES - 1).await;
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_a_session_stays_if_the_peer_cannot_be_dialled() {
    let (mesh, mut nodes) = (TestMesh::new(), Vec::new());
    for number in 0..NODES {
        nodes.push(mesh.node(&format!("node-{number}")).start().await.unwrap());
    }
    let hidden = mesh.node("hidden").advertise(Address::memory("nowhere"));
    let hidden = hidden.serve(work::server()).start().await.unwrap();
    sleep(secs(120)).await;
    let age = watch::session_age(&nodes[0], "hidden");
    assert!(age > Some(secs(100)), "the session with its seed is {age:?} old");
    assert_eq!(nodes[0].client::<work::WorkClient>().whoami().await.unwrap(), "hidden");
    TestMesh::shut_down(nodes.into_iter().chain([hidden])).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_many_seeds_dials_few_of_them() {
    let (mesh, mut nodes) = (TestMesh::new(), Vec::new());
    // The seeds do not know each other, so the new node can discover one only by dialling it.
    for number in 0..NODES {
        let name = format!("seed-{number}");
        nodes.push(mesh.node(&name).start().await.unwrap());
    }
    let seeds = nodes.iter().map(|node| Address::memory(node.name())).collect();
    let joining_node = mesh.node("newcomer").seeds(SeedSource::Addresses(seeds));
    let joining_node = joining_node.start().await.unwrap();
    watch::within(secs(5), "the new node has sessions", || sessions(&joining_node) >= 2).await;
    sleep(millis(250)).await;
    assert_eq!(sessions(&joining_node), 2);
    nodes.push(joining_node);
    TestMesh::shut_down(nodes).await;
}
