//! Many nodes find each other, and notice when some of them are gone.

use futures_util::future::join_all;
use qmesh::{Config, Node};
use qmesh_tests::{
    TestMesh, millis, secs,
    stranger::{Stranger, frame, hello, kind, read_frame},
    watch, work,
};
use qmesh_transport::{CloseCode, SessionClosed};
use tokio::time::{advance, sleep, timeout};

async fn fifty_nodes(mesh: &TestMesh) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 0..50 {
        let node = mesh.node(&format!("node-{number}")).config(Config::local());
        nodes.push(node.serve(work::server()).start().await.unwrap());
    }
    watch::converged(&nodes, secs(10)).await;
    // Wait until the end of the startup grace period, during which a node declares no peer dead.
    sleep(secs(4)).await;
    nodes
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_fifty_nodes_that_join_through_one_seed_agree_and_notice_deaths_departures_and_restarts() {
    // The time limits below assume the `local` preset.
    let mesh = TestMesh::new();
    let mut nodes = fifty_nodes(&mesh).await;

    let killed = nodes.swap_remove(20);
    mesh.network.crash(killed.name());
    drop(killed);
    let took = watch::converged(&nodes, secs(2)).await;
    println!("a killed one is gone everywhere after {took:?}");

    let leaving = nodes.swap_remove(30);
    let (took, ()) = tokio::join!(watch::converged(&nodes, secs(1)), leaving.shutdown());
    println!("one that left is gone everywhere after {took:?}");

    let crashed = nodes.swap_remove(10);
    let (id, name) = (crashed.id(), crashed.name().to_owned());
    let incarnation = crashed.directory().snapshot().node(id).unwrap().incarnation;
    mesh.network.crash(&name);
    drop(crashed);
    let restarted = mesh.node(&name).config(Config::local()).serve(work::server()).start().await.unwrap();
    assert_eq!(restarted.id(), id, "a node keeps its id");
    assert!(
        restarted.directory().snapshot().node(id).unwrap().incarnation > incarnation,
        "a restart increases the incarnation"
    );
    nodes.push(restarted);
    let took = watch::converged(&nodes, secs(2)).await;
    println!("a restarted one has replaced its former self everywhere after {took:?}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_dial_each_other_at_once_settle_on_one_session() {
    for _ in 0..20 {
        let mesh = TestMesh::new();
        let names = ["node-0", "b", "c", "d", "e"];
        let starts = names.map(|name| mesh.node(name).serve(work::server()).start());
        let nodes: Vec<_> = join_all(starts).await.into_iter().map(|node| node.unwrap()).collect();
        watch::converged(&nodes, secs(5)).await;
        sleep(secs(3)).await;
        for node in &nodes {
            let unconnected: Vec<_> = node.nodes().into_iter().filter(|node| !node.connected).collect();
            assert!(unconnected.is_empty(), "{} has no session with {unconnected:?}", node.name());
        }
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_from_before_0_1_4_is_told_to_run_that_version_first() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").start().await.unwrap();
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let features = ["gossip/chitchat", "questions", "keys/1", "keys/asks", "rest", "relayed", "proofs"];
    let older = frame(kind::HELLO, &qmesh_tests::stranger::hello_with(1, "tests", &features));
    let (_session, mut control) = stranger.dial_and_send(older).await.unwrap();
    let (_kind, response) = read_frame(&mut control).await.unwrap().unwrap();
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("run 0.1.4 on all nodes first"), "{response}");
    node.shutdown().await;
}

/// Each hello carries the sequence number of its dial, and the session of the later dial must win. If the
/// arrival order of the hellos decided, the two sides could disagree, and each would retire the session that
/// the other uses.
#[tokio::test(start_paused = true)]
async fn the_later_of_two_dials_wins_regardless_of_the_order_of_their_hellos() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    // A `Stranger` is a test peer with valid credentials that can send any bytes.
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let mut sessions = Vec::new();
    for dial in [2, 1, 3, 3] {
        let hello_with_dial_number = [hello(1, "tests"), vec![0x40, dial]].concat();
        let (session, mut control) =
            stranger.dial_and_send(frame(kind::HELLO, &hello_with_dial_number)).await.unwrap();
        assert_eq!(read_frame(&mut control).await.unwrap().unwrap().0, kind::HELLO);
        sleep(millis(10)).await;
        sessions.push((session, control));
    }
    let mut is_closed = Vec::new();
    for (session, _control) in &sessions {
        is_closed.push(timeout(millis(1), session.closed()).await.is_ok());
    }
    assert_eq!(
        is_closed,
        [false, true, false, false],
        "a replaced session may finish its calls, but an outdated dial is closed at once"
    );
    for (session, _control) in [&sessions[0], &sessions[2]] {
        let why = timeout(secs(1), session.closed()).await.expect("the session is replaced");
        assert!(matches!(why, SessionClosed::Peer { code: CloseCode::REPLACED, .. }), "{why}");
    }
    let (last, _control) = &sessions[3];
    timeout(secs(10), last.closed()).await.expect_err("the last session stays open");
    drop(sessions);
    TestMesh::shut_down([node]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_gossips_by_pulses_is_told_the_upgrade_step() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").start().await.unwrap();
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let features =
        ["gossip/pulse", "questions", "keys/1", "keys/asks", "rest", "relayed", "proofs", "search"];
    let with_pulses = frame(kind::HELLO, &qmesh_tests::stranger::hello_with(1, "tests", &features));
    let (_session, mut control) = stranger.dial_and_send(with_pulses).await.unwrap();
    let (_kind, response) = read_frame(&mut control).await.unwrap().unwrap();
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("`--gossip chitchat` while they still run 0.1.4"), "{response}");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_suspended_node_declares_no_peer_dead() {
    let mesh = TestMesh::new();
    let mut nodes = Vec::new();
    for number in 0..4 {
        nodes.push(mesh.node(&format!("node-{number}")).start().await.unwrap());
    }
    sleep(secs(10)).await;
    watch::converged(&nodes, secs(1)).await;
    let mut events = nodes[0].events();
    // The clock jumps, as for a host that was suspended.
    advance(secs(10)).await;
    sleep(secs(10)).await;
    TestMesh::shut_down(nodes).await;
    while let Some(happened) = events.next().await {
        assert_ne!(happened.event.kind(), "died", "{}", happened.event);
    }
}
