//! Network partitions that heal.

use std::{collections::BTreeSet, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::{Instant, sleep};

use crate::network::Mesh;

/// Partitions the first `count` nodes from the others for `time`. Then heals the partition and reconnects one
/// pair of nodes, as the runtime does when it redials its seeds.
async fn partition_and_heal(mesh: &Mesh, ids: &[NodeId], count: usize, time: Duration) {
    let (isolated, rest) = ids.split_at(count);
    mesh.isolate(isolated);
    let (left, right): (BTreeSet<_>, BTreeSet<_>) =
        (isolated.iter().copied().collect(), rest.iter().copied().collect());
    // `until` advances time until the condition is true, and fails after the time limit.
    mesh.until("each half sees only its own nodes", Duration::from_secs(4), |mesh| {
        isolated.iter().all(|id| mesh.sees(*id, &left)) && rest.iter().all(|id| mesh.sees(*id, &right))
    })
    .await;
    sleep(time).await;
    mesh.isolate(&[]);
    // Open a session between the two halves.
    mesh.greet(isolated[0], rest[0]);
    let took = mesh
        .until("all nodes see each other again", Duration::from_secs(2), |mesh| mesh.all_see_exactly(ids))
        .await;
    println!("healed after {took:?}");
    mesh.throughout("the partition stays healed", Duration::from_secs(5), |mesh| mesh.all_see_exactly(ids))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_short_partition_heals() {
    let (mesh, ids) = Mesh::of(10).await;
    partition_and_heal(&mesh, &ids, 5, Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_of_fifty_nodes_heals() {
    let (mesh, ids) = Mesh::of(50).await;
    partition_and_heal(&mesh, &ids, 20, Duration::from_secs(30)).await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_heals_after_the_halves_forgot_each_other() {
    let (mesh, ids) = Mesh::of(4).await;
    partition_and_heal(&mesh, &ids, 2, Duration::from_mins(10)).await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_heals_just_before_the_halves_forget_each_other() {
    let (mesh, ids) = Mesh::of(4).await;
    partition_and_heal(&mesh, &ids, 2, mesh.config.dead_grace.mul_f64(0.7)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_its_generation_across_a_ten_minute_partition() {
    let (mesh, ids) = Mesh::of(3).await;
    let before = mesh.view(ids[1], ids[0]).unwrap();
    partition_and_heal(&mesh, &ids, 1, Duration::from_mins(10)).await;
    assert_eq!(
        mesh.view(ids[1], ids[0]).unwrap(),
        before,
        "the partitioned node keeps its incarnation and its generation"
    );
}

#[tokio::test(start_paused = true)]
async fn a_peer_stays_alive_without_gossip_while_its_data_arrives() {
    let (mesh, ids) = Mesh::of(2).await;
    let is_alive = |mesh: &Mesh| mesh.view(ids[0], ids[1]).is_some();
    mesh.isolate(&ids[1..]);
    let end = Instant::now() + mesh.config.dead_grace * 2;
    while Instant::now() < end {
        // Report to the first node's membership handle that data other than gossip arrived from the peer.
        mesh.map(ids[0]).heard(ids[1], Instant::now());
        mesh.throughout("the peer stays alive", mesh.config.silence_min / 2, is_alive).await;
    }
    mesh.until("the peer is declared dead", Duration::from_secs(2), |mesh| !is_alive(mesh)).await;
}
