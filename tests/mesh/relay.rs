//! A relay carries the session of two nodes that have no direct path.

use futures_util::future::join_all;
use qmesh::{
    Node,
    diagnostics::NodeInfo,
    testing::{Mesh, MeshBuilder, each_seed, seeds},
};
use qmesh_tests::{
    secs, spawn,
    watch::{events_until, within},
    work::{self, WorkClient},
};
use tokio::time::sleep;

/// A mesh in which each node listed in `relays` relays up to `sessions` sessions. `furnish` configures each
/// node, and only node 1 runs the service.
fn with_relays(relays: &'static [usize], sessions: usize) -> MeshBuilder {
    Mesh::builder().furnish(move |site, node| {
        let node = node.configure(|config| {
            config.relay = relays.contains(&site.number());
            config.limits.relayed_sessions = sessions;
        });
        if site.number() == 1 { node.serve(work::server()) } else { node }
    })
}

/// Returns the view that `node` has of node 1, which runs the service.
fn server(node: &Node) -> Option<NodeInfo> {
    node.nodes().into_iter().find(|info| info.name == "node-1")
}

fn path(node: &Node) -> Option<String> {
    server(node)?.path
}

async fn wait_for_path(node: &Node, wanted: &str, limit_secs: u64) {
    within(secs(limit_secs), wanted, || path(node).as_deref() == Some(wanted)).await;
}

#[test]
fn a_session_moves_to_a_relay_and_back_without_a_failed_call() {
    each_seed(seeds(0..4, None), async |seed| {
        let mesh = with_relays(&[2], 8).seed(seed).build().await;
        let (caller, client) = (mesh.node(0), mesh.client::<WorkClient>(0));
        wait_for_path(&caller, "memory", 3).await;
        mesh.cut(0, 1);
        wait_for_path(&caller, "relay", 3).await;
        sleep(secs(10)).await;
        let info = server(&caller).unwrap();
        assert!(info.relay.as_deref() == Some("node-2") && !info.blocked.is_empty(), "{info:?}");
        // These responses are larger than the flow-control windows of both channels.
        for text in join_all((0..3).map(|_| client.text(2_000_000, 0).retries(0))).await {
            assert_eq!(text.unwrap().len(), 2_000_000);
        }

        let (mut events, long_client) = (mesh.node(2).events(), client.clone());
        let long_call = spawn(async move { long_client.pause(45_000).timeout(secs(55)).retries(0).await });
        sleep(secs(1)).await;
        mesh.heal();
        for _ in 0..400 {
            client.pause(100).await.unwrap();
        }
        assert_eq!(path(&caller).as_deref(), Some("memory"));
        long_call.await.unwrap().expect("the relayed session finishes its calls");
        events_until(&mut events, &[], |event| event.kind() == "relay_ended").await;
        mesh.shutdown().await;
    });
}

#[test]
fn a_second_relay_takes_over_but_ordinary_nodes_never_relay() {
    each_seed(seeds(0..4, None), async |seed| {
        let mesh = with_relays(&[2, 3], 8).nodes(5).seed(seed).build().await;
        mesh.cut(0, 1);
        for _ in 0..2 {
            sleep(secs(4)).await;
            assert_eq!(mesh.client::<WorkClient>(0).whoami().retries(0).await.unwrap(), "node-1");
            let relay = server(&mesh.node(0)).unwrap().relay.unwrap();
            mesh.crash(relay.strip_prefix("node-").unwrap().parse().unwrap());
        }
        sleep(secs(20)).await;
        assert_eq!(path(&mesh.node(0)), None);
        mesh.shutdown().await;
    });
}

#[test]
fn a_full_relay_refuses_until_a_session_has_ended() {
    each_seed(seeds(0..2, None), async |seed| {
        let mesh = with_relays(&[2], 1).nodes(4).seed(seed).build().await;
        mesh.cut(0, 1);
        wait_for_path(&mesh.node(0), "relay", 10).await;
        let (mut at_relay, mut at_caller) = (mesh.node(2).events(), mesh.node(3).events());
        mesh.cut(3, 1);
        events_until(&mut at_relay, &[], |event| event.kind() == "relay_full").await;
        events_until(&mut at_caller, &[], |event| event.to_string().contains("the relay is full")).await;
        assert_eq!(path(&mesh.node(3)), None);
        mesh.crash(0);
        wait_for_path(&mesh.node(3), "relay", 15).await;
        mesh.shutdown().await;
    });
}

#[test]
#[ignore = "slow"]
fn slow_in_a_large_mesh_every_node_finds_the_relay_and_unused_sessions_end() {
    each_seed(seeds(0..1, None), async |seed| {
        let mesh = with_relays(&[19], 64).nodes(20).seed(seed).build().await;
        sleep(secs(70)).await;
        (2..19).for_each(|caller| mesh.cut(caller, 1));
        sleep(secs(5)).await;
        for caller in 2..19 {
            assert_eq!(mesh.client::<WorkClient>(caller).whoami().await.unwrap(), "node-1");
        }
        sleep(secs(100)).await;
        let open_sessions = (2..19).filter(|caller| path(&mesh.node(*caller)).is_some()).count();
        assert!(open_sessions <= 4, "{open_sessions} sessions are open, but only four neighbours need one");
        mesh.shutdown().await;
    });
}
