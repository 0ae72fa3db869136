//! A member sends false reports to other nodes. Each attack works against plain chitchat and must
//! fail here: it is counted under its rejection reason, no node is reported dead because of it, and every
//! node can still announce changes.
//!
//! Attacks that need a genuine signature (records with another version, from non-members, or replayed) are
//! covered by the filter's tests.

use std::time::Duration;

use qmesh_discovery::{NodeState, Rejection};
use qmesh_transport::NodeId;
use tokio::time::sleep;

use crate::{
    forge::{self, DELETED, Delta, EXPIRING, SET},
    network::{Mesh, service},
};

/// The key under which chitchat holds a record.
const KEY: &str = "r";

/// The generation of all nodes in these tests.
const GENERATION: u64 = 1;

/// Sends the false report that `lie` builds about a victim, both to another node and to the victim itself.
/// Checks that the report is counted under `rejection` and does no harm.
async fn check(rejection: Rejection, lie: impl Fn(NodeId) -> Vec<u8>) {
    let (mesh, ids) = Mesh::of(4).await;
    let [viewer, liar, victim, _] = ids[..] else { panic!("four nodes") };
    for target in [viewer, victim] {
        // `map` returns a node's membership handle.
        mesh.map(target).received(liar, lie(victim).into());
    }
    assert!(mesh.map(viewer).stats().rejections(rejection) > 0, "{:?}", mesh.map(viewer).stats());
    assert_stays_healthy(mesh, &ids).await;
}

/// Checks that the mesh still works after `ids[0]` (the viewer) received a false report about `ids[2]` (the
/// victim).
async fn assert_stays_healthy(mut mesh: Mesh, ids: &[NodeId]) {
    let [viewer, _, victim, _] = ids[..] else { panic!("four nodes") };
    // `throughout` asserts that a condition stays true for the given time, and `until` waits for a condition
    // to become true.
    mesh.throughout("all nodes see each other", Duration::from_secs(3), |mesh| mesh.all_see_exactly(ids))
        .await;
    mesh.map(victim).announce(|own| own.services.push(service("still.Here"))).unwrap();
    sleep(Duration::from_secs(1)).await;

    // If the report had corrupted the viewer's gossip state, a new node would inherit the corruption.
    let new_node = mesh.start_behind(viewer, "newcomer").await;
    let all: Vec<_> = ids.iter().copied().chain([new_node]).collect();
    mesh.until("the new node sees all nodes", Duration::from_secs(2), |mesh| mesh.all_see_exactly(&all))
        .await;
    mesh.throughout("all nodes see each other", Duration::from_secs(3), |mesh| mesh.all_see_exactly(&all))
        .await;
    for id in all {
        let snapshot = mesh.map(id).directory().snapshot();
        assert_eq!(snapshot.endpoints("chat.Chat").len(), ids.len() + 1);
        assert_eq!(snapshot.endpoints("still.Here").len(), 1);
        assert_eq!(snapshot.node(victim).unwrap().state, NodeState::Ready);
        assert_eq!(snapshot.node(id).unwrap().generation, GENERATION, "no gossip loop broke");
    }
}

#[tokio::test(start_paused = true)]
async fn a_forged_tombstone_removes_nothing() {
    check(Rejection::Tombstone, |victim| {
        Delta::about(victim, GENERATION, 0).entry(KEY, "", 1_000, DELETED).ack()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_time_to_live_removes_nothing() {
    check(Rejection::TimeToLive, |victim| {
        Delta::about(victim, GENERATION, 0).entry(KEY, "", 1_000, EXPIRING).ack()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_unsigned_record_is_rejected() {
    check(Rejection::Unverified, |victim| {
        Delta::about(victim, GENERATION, 0).entry(KEY, "AAAA", 1_000, SET).ack()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_foreign_key_is_rejected() {
    check(Rejection::ForeignKey, |victim| {
        Delta::about(victim, GENERATION, 0).entry("evil", "1", 1_000, SET).ack()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_forged_newest_version_does_not_block_updates() {
    check(Rejection::Version, |victim| Delta::about(victim, GENERATION, 0).newest(u64::MAX).ack()).await;
}

#[tokio::test(start_paused = true)]
async fn decreasing_versions_do_not_panic_the_gossip_loop() {
    check(Rejection::Version, |victim| {
        Delta::about(victim, GENERATION, 0).entry(KEY, "v", 900, SET).newest(800).ack()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_forged_gc_version_does_not_reset_a_node() {
    check(Rejection::Collected, |victim| Delta::about(victim, GENERATION, 900).newest(1_000).ack()).await;
    check(Rejection::Collected, |victim| forge::syn("test", victim, GENERATION, [9, u64::MAX, 1])).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_rejects_reports_about_itself() {
    let (mesh, ids) = Mesh::of(4).await;
    let lie = Delta::about(ids[2], GENERATION, 0).newest(u64::MAX).ack();
    mesh.map(ids[2]).received(ids[1], lie.into());
    assert_eq!(mesh.map(ids[2]).stats().rejections(Rejection::AboutUs), 1);
    assert_stays_healthy(mesh, &ids).await;
}

#[tokio::test(start_paused = true)]
async fn an_impossible_heartbeat_is_rejected() {
    check(Rejection::Heartbeat, |victim| forge::syn("test", victim, GENERATION, [u64::MAX, 0, 1])).await;
}

#[tokio::test(start_paused = true)]
async fn a_plausible_forged_heartbeat_is_overtaken_by_its_owner() {
    let (mesh, ids) = Mesh::of(4).await;
    let lie = forge::syn("test", ids[2], GENERATION, [1_000_000_000, 0, 1]);
    for viewer in [ids[0], ids[3]] {
        mesh.map(viewer).received(ids[1], lie.clone().into());
    }
    // The victim sees the forged value in its next exchange with one of them.
    mesh.greet(ids[2], ids[0]);
    let victim = mesh.map(ids[2]).clone();
    assert_stays_healthy(mesh, &ids).await;
    assert_eq!(victim.stats().heartbeats_overtaken, 1);
}

#[tokio::test(start_paused = true)]
async fn a_roll_call_that_omits_nodes_removes_none() {
    let (mesh, ids) = Mesh::of(4).await;
    for number in [7, u64::MAX] {
        mesh.map(ids[0]).received(ids[1], forge::roll_call(number, ids[1]).into());
        mesh.throughout("all nodes see each other", Duration::from_secs(3), |mesh| {
            mesh.all_see_exactly(&ids)
        })
        .await;
    }
    assert!(mesh.map(ids[2]).stats().roll_calls >= 2);
    assert_stays_healthy(mesh, &ids).await;
}

#[tokio::test(start_paused = true)]
async fn nonexistent_nodes_take_no_slots() {
    let (mesh, ids) = Mesh::of(4).await;
    let before = mesh.map(ids[0]).stats();
    for number in 0..200 {
        let invented = NodeId::from_bytes([number; 16]);
        mesh.map(ids[0]).received(ids[1], forge::syn("test", invented, 1, [5, 0, 1]).into());
    }
    let after = mesh.map(ids[0]).stats();
    assert_eq!(after.digest_nodes, before.digest_nodes);
    assert_eq!(after.unproven, before.unproven + 200);
    assert_stays_healthy(mesh, &ids).await;
}

#[tokio::test(start_paused = true)]
async fn unlimited_generations_of_one_node_take_few_slots() {
    let (mesh, ids) = Mesh::of(4).await;
    for generation in 2..500 {
        mesh.map(ids[0]).received(ids[1], forge::syn("test", ids[1], generation, [5, 0, 1]).into());
    }
    let stats = mesh.map(ids[0]).stats();
    assert!(stats.rejections(Rejection::Full) > 400, "{stats:?}");
    assert!(stats.digest_nodes < 70, "{stats:?}");
    assert_stays_healthy(mesh, &ids).await;
}

#[tokio::test(start_paused = true)]
async fn one_node_under_two_names_is_refused() {
    check(Rejection::Identity, |victim| forge::named_syn("test", "victim", victim, GENERATION, [5, 0, 1]))
        .await;
}

#[tokio::test(start_paused = true)]
async fn messages_of_another_mesh_are_rejected() {
    check(Rejection::OtherMesh, |victim| forge::syn("other", victim, GENERATION, [5, 0, 1])).await;
    check(Rejection::OtherMesh, |_| forge::bad_cluster()).await;
}

#[tokio::test(start_paused = true)]
async fn a_decompression_bomb_is_rejected() {
    check(Rejection::Bomb, |_| forge::bomb()).await;
}

#[tokio::test(start_paused = true)]
async fn oversized_and_malformed_messages_are_rejected() {
    check(Rejection::Oversize, |_| vec![0; 65_511]).await;
    check(Rejection::Malformed, |_| b"GET / HTTP/1.1\r\n".to_vec()).await;
    check(Rejection::Malformed, |victim| {
        let mut trailing = forge::syn("test", victim, GENERATION, [5, 0, 1]);
        trailing.push(0);
        trailing
    })
    .await;
}
