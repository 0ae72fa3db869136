//! A mesh re-forms without its seeds, since nodes store and redial the peers that they knew.

use std::{fs, path::Path};

use futures_util::FutureExt;
use qmesh::{
    Node,
    diagnostics::MeshEvent,
    testing::{Mesh, MeshBuilder, each_seed, seeds},
};
use qmesh_test_support::size;
use qmesh_tests::{TestMesh, secs, watch};
use tokio::time::sleep;

/// A mesh whose three seeds were killed.
async fn without_seeds(builder: MeshBuilder) -> Mesh {
    let mesh = builder.build().await;
    sleep(secs(1)).await;
    (0..3).for_each(|seed| mesh.crash(seed));
    // `agree` waits for membership to converge.
    mesh.agree(secs(30)).await;
    mesh
}

async fn start_in(mesh: &TestMesh, name: &str, data: &Path) -> Node {
    mesh.node(name).data_dir(data).start().await.unwrap()
}

#[test]
fn a_partition_of_any_length_heals() {
    each_seed(seeds(0..2, None), async |seed| {
        let builder = Mesh::builder().nodes(7).seed(seed);
        let mesh = without_seeds(builder).await;
        // Gossip forgets a dead node after five minutes.
        for length in size::cases([20, 330]) {
            mesh.network().isolate(&[&["node-3", "node-4"], &["node-5", "node-6"]]);
            sleep(secs(length)).await;
            assert_eq!(watch::node_names(&mesh.node(3)), ["node-3", "node-4"]);
            mesh.heal();
            mesh.agree(secs(15)).await;
        }
        mesh.shutdown().await;
    });
}

#[test]
fn restarted_nodes_find_each_other() {
    each_seed(seeds(0..4, None), async |seed| {
        let mesh = without_seeds(Mesh::builder().nodes(6).seed(seed)).await;
        mesh.crash(5);
        sleep(secs(60)).await;
        mesh.restart(5).await;
        mesh.agree(secs(3)).await;
        for number in 3..6 {
            mesh.stop(number).await;
        }
        for number in 3..6 {
            mesh.restart(number).await;
        }
        mesh.agree(secs(3)).await;
        mesh.shutdown().await;
    });
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_once_that_it_is_alone_and_when_it_rejoins() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(|node| node).await;
    let mut events = nodes[1].events();
    mesh.network.cut("node-0", "guest");
    sleep(secs(60)).await;
    mesh.network.heal_all();
    let reported = watch::events_until(&mut events, &["alone"], |event| event.kind() == "rejoined").await;
    assert_eq!(reported, [MeshEvent::Alone { for_s: 5, missing: vec!["node-0".to_owned()] }]);

    sleep(secs(5)).await;
    nodes[0].shutdown().await;
    sleep(secs(60)).await;
    while let Some(Some(happened)) = events.next().now_or_never() {
        assert_ne!(happened.event.kind(), "alone", "the only peer left gracefully");
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_joined_node_that_never_had_a_peer_is_alone() {
    let (mesh, data) = (TestMesh::new(), tempfile::tempdir().unwrap());
    fs::write(data.path().join("seeds"), "memory://inviter\n").unwrap();
    let node = start_in(&mesh, "attic", data.path()).await;
    watch::events_until(&mut node.events(), &[], |event| event.kind() == "alone").await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_seed_file_that_cannot_be_read_is_reported() {
    let (mesh, data) = (TestMesh::new(), tempfile::tempdir().unwrap());
    fs::write(data.path().join("seeds"), b"# caf\xe9\nmemory://inviter\n").unwrap();
    let node = start_in(&mesh, "attic", data.path()).await;
    let names_the_line = |event: &MeshEvent| matches!(event, MeshEvent::SeedSilent { why, .. } if why.contains("not UTF-8 text in line 1"));
    watch::events_until(&mut node.events(), &[], names_the_line).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stored_peers_of_format_1_are_dialled_and_a_damaged_file_is_ignored() {
    let sample = include_str!("known_peers/format-1.json");
    for (stored, expected) in [(sample, &["attic", "cellar", "hall"][..]), (&sample[..40], &["attic"])] {
        let (mesh, data) = (TestMesh::new(), tempfile::tempdir().unwrap());
        fs::create_dir_all(data.path().join("nodes/attic")).unwrap();
        fs::write(data.path().join("nodes/attic/peers.json"), stored).unwrap();
        let nodes = [
            mesh.node("cellar").start().await.unwrap(),
            mesh.node("hall").start().await.unwrap(),
            start_in(&mesh, "attic", data.path()).await,
        ];
        sleep(secs(10)).await;
        assert_eq!(watch::node_names(&nodes[2]), expected);
        TestMesh::shut_down(nodes).await;
    }
}

size::also_in_full!(a_partition_of_any_length_heals);
