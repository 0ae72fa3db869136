//! Tests in which nodes join, change, leave, die and restart.

use std::time::Duration;

use qmesh_discovery::{AnnounceError, Change, Config, NodeState, RECORD_BYTES_MAX, StartError};
use qmesh_test_support::size;
use qmesh_transport::NodeId;
use tokio::time::{Instant, timeout};

use crate::network::{Mesh, service};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn fifty_nodes_detect_a_killed_node_within_two_seconds() {
    let (mut mesh, mut ids) = Mesh::of(50).await;
    // `map` returns a node's membership handle.
    let snapshot = mesh.map(ids[7]).directory().snapshot();
    assert_eq!(snapshot.endpoints("chat.Chat").len(), 50);
    assert_eq!(snapshot.service_names().collect::<Vec<_>>(), ["chat.Chat"]);

    // `throughout` asserts that a condition stays true for the given time, and `until` waits for a condition
    // to become true.
    mesh.throughout("all nodes stay alive", 3 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    for _ in size::cases(0..5) {
        let dead = ids.swap_remove(ids.len() / 2);
        mesh.kill(dead);
        mesh.until("the dead node is removed", 2 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
        mesh.throughout("the other nodes stay alive", SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_see_each_other_as_soon_as_they_connect() {
    let (mut mesh, ids) = Mesh::of(3).await;
    let new_node = mesh.start("newcomer", 1).await;
    // `greet` opens a session between two nodes.
    mesh.greet(new_node, ids[0]);
    let see_each_other =
        |mesh: &Mesh| mesh.view(new_node, ids[0]).is_some() && mesh.view(ids[0], new_node).is_some();
    let took = mesh.until("both nodes see each other", SECOND, see_each_other).await;
    assert!(took < mesh.config.interval / 4, "{took:?}");
    mesh.throughout("both nodes stay in each other's view", 5 * SECOND, see_each_other).await;
}

/// Settings that make the failure detector slow.
fn slow_detector() -> Config {
    let mut config = Config::local();
    config.phi_threshold = 30.0;
    config
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_declared_dead_soon_after_its_session_is_lost() {
    let (mut mesh, mut ids) = Mesh::with_config_and_nodes(slow_detector(), 5).await;
    // Wait out the startup grace period, during which no peer is declared dead.
    mesh.throughout("all nodes stay alive", 15 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    let dead = ids.swap_remove(2);
    mesh.kill(dead);
    ids.iter().for_each(|id| mesh.map(*id).suspect(dead));
    // Allow two more intervals, because the node's last message may still be in flight.
    let detection_time_max = mesh.config.silence_min + mesh.config.interval * 2;
    mesh.until("the dead node is removed", detection_time_max, |mesh| mesh.all_see_exactly(&ids)).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_node_declares_no_peer_dead() {
    let (mesh, ids) = Mesh::of(5).await;
    // Delay messages, so that a false suspicion could arise before the first heartbeat arrives.
    mesh.add_latency_ms(30);
    mesh.throughout("all nodes stay alive", 10 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    // Simulate a pause: no task runs while the clock jumps.
    tokio::time::advance(10 * SECOND).await;
    mesh.throughout("all nodes stay alive", 10 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_declared_dead_stays_unlisted_although_peers_still_report_it() {
    let (mut mesh, mut ids) = Mesh::with_config_and_nodes(slow_detector(), 5).await;
    mesh.throughout("all nodes stay alive", 15 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    let dead = ids.swap_remove(2);
    mesh.kill(dead);
    tokio::time::sleep(Duration::from_millis(10)).await;
    // Report to one node that the process has exited. That node declares it dead at once ("buries" it).
    mesh.map(ids[0]).bury(dead);
    let is_gone = |mesh: &Mesh| mesh.view(ids[0], dead).is_none();
    mesh.until("the buried node is removed", mesh.config.interval, is_gone).await;
    assert!(mesh.view(ids[1], dead).is_some(), "the other nodes still list the buried node");
    mesh.throughout("the buried node stays removed", 60 * SECOND, is_gone).await;
}

#[tokio::test(start_paused = true)]
async fn a_suspected_node_stays_alive_while_any_peer_hears_from_it() {
    let (mut mesh, mut ids) = Mesh::with_config_and_nodes(slow_detector(), 4).await;
    // The remote node has a session with `ids[0]` only.
    let remote = mesh.start_behind(ids[0], "remote").await;
    ids.push(remote);
    mesh.until("all nodes see the remote node", 2 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    mesh.throughout("all nodes stay alive", 15 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    ids[1..4].iter().for_each(|id| mesh.map(*id).suspect(remote));
    mesh.throughout("the remote node stays alive", 15 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_reaches_all_peers_at_once() {
    let (mesh, ids) = Mesh::of(10).await;
    mesh.map(ids[3]).announce(|own| own.services.push(service("mail.Box"))).unwrap();
    let is_known = |mesh: &Mesh| {
        ids.iter().all(|id| mesh.map(*id).directory().snapshot().endpoints("mail.Box").len() == 1)
    };
    let took = mesh.until("all nodes see the new service", SECOND, is_known).await;
    assert!(took < Duration::from_millis(50), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn only_ready_nodes_are_endpoints() {
    let (mesh, ids) = Mesh::of(3).await;
    mesh.map(ids[1]).announce(|own| own.state = NodeState::Draining).unwrap();
    let endpoints = |mesh: &Mesh| mesh.map(ids[0]).directory().snapshot().endpoints("chat.Chat").len();
    mesh.until("the draining node stops being an endpoint", SECOND, |mesh| endpoints(mesh) == 2).await;
    assert_eq!(mesh.view(ids[0], ids[1]).unwrap().state, NodeState::Draining);
}

#[tokio::test(start_paused = true)]
async fn a_leaving_node_is_removed_within_an_interval_and_cannot_announce() {
    let (mut mesh, mut ids) = Mesh::of(50).await;
    let mut watch = mesh.map(ids[0]).directory().watch();
    assert_eq!(watch.next().await.len(), 50);

    let leaver = ids.remove(20);
    let map = mesh.map(leaver).clone();
    let (_, took) = tokio::join!(map.leave(), async {
        mesh.until("the departed node is removed", SECOND, |mesh| {
            ids.iter().all(|id| mesh.view(*id, leaver).is_none())
        })
        .await
    });
    assert!(took <= mesh.config.interval, "{took:?}");
    let changes = watch.next().await;
    assert!(matches!(&changes[..], [Change::Left(record)] if record.id == leaver), "{changes:?}");

    assert_eq!(map.announce(|own| own.state = NodeState::Ready), Err(AnnounceError::Left));
    assert_eq!(map.restart().await, Err(StartError::Left));
    map.leave().await;
    mesh.kill(leaver);
    mesh.throughout("the departed node stays removed", 5 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
}

#[tokio::test(start_paused = true)]
async fn leave_waits_up_to_two_intervals_for_acknowledgements() {
    let (mut mesh, ids) = Mesh::of(5).await;
    let full_wait = mesh.config.interval * 2;
    assert!(leave(&mesh, ids[1]).await <= mesh.config.interval / 4);
    assert!(ids.iter().all(|id| mesh.view(*id, ids[1]).is_none()));

    mesh.isolate(&[ids[2]]);
    assert_eq!(leave(&mesh, ids[3]).await, full_wait, "the partitioned node cannot acknowledge");
    assert!([0, 4].into_iter().all(|other| mesh.view(ids[other], ids[3]).is_none()));

    mesh.kill(ids[2]);
    leave(&mesh, ids[4]).await;
    mesh.until("the killed node is removed", 5 * SECOND, |mesh| mesh.view(ids[0], ids[2]).is_none()).await;
    assert_eq!(leave(&mesh, ids[0]).await, full_wait, "no peer is alive, but one never announced leaving");
}

#[tokio::test(start_paused = true)]
async fn the_last_node_leaves_without_waiting() {
    let (mesh, ids) = Mesh::of(2).await;
    leave(&mesh, ids[1]).await;
    let took = leave(&mesh, ids[0]).await;
    assert!(took < mesh.config.interval / 4, "{took:?}");
}

/// Makes a node leave, and returns how long that took.
async fn leave(mesh: &Mesh, id: NodeId) -> Duration {
    let started_at = Instant::now();
    mesh.map(id).leave().await;
    started_at.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_joins_updates_and_deaths_and_is_cancel_safe() {
    let (mut mesh, ids) = Mesh::of(2).await;
    let mut watch = mesh.map(ids[0]).directory().watch();
    assert!(matches!(&watch.next().await[..], [Change::Joined(_), Change::Joined(_)]));
    assert!(timeout(SECOND, watch.next()).await.is_err(), "nothing changes");

    mesh.map(ids[1]).announce(|own| own.zone = Some("cellar".to_owned())).unwrap();
    let changes = watch.next().await;
    assert!(matches!(&changes[..], [Change::Updated { before, after }]
        if before.zone.is_none() && after.zone.as_deref() == Some("cellar")));

    mesh.kill(ids[1]);
    let changes = watch.next().await;
    assert!(matches!(&changes[..], [Change::Died(record)] if record.id == ids[1]));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_replaces_its_previous_incarnation() {
    let (mut mesh, ids) = Mesh::of(5).await;
    mesh.kill(ids[2]);
    let again = mesh.start("node-2", 1_000).await;
    assert_eq!(again, ids[2]);
    mesh.greet(again, ids[0]);
    let is_new = |mesh: &Mesh| {
        ids.iter().all(|id| mesh.view(*id, again).is_some_and(|node| node.incarnation == 1_000))
    };
    mesh.until("all nodes see the new incarnation", 2 * SECOND, is_new).await;
    mesh.throughout("the new incarnation stays listed", 5 * SECOND, is_new).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_clock_went_back_replaces_its_previous_incarnation() {
    let mut mesh = Mesh::with(Config::local());
    let (first, other) = (mesh.start("first", 1_000).await, mesh.start("other", 1).await);
    mesh.greet(first, other);
    mesh.until("both nodes see each other", 5 * SECOND, |mesh| mesh.all_see_exactly(&[first, other])).await;
    mesh.kill(first);

    mesh.start("first", 10).await;
    mesh.greet(first, other);
    let is_new = |mesh: &Mesh| mesh.view(other, first).is_some_and(|node| node.incarnation == 10);
    mesh.until("the new incarnation is listed", 2 * SECOND, is_new).await;
    mesh.throughout("the new incarnation stays listed", 5 * SECOND, is_new).await;
    let record = mesh.view(first, first).unwrap();
    assert!(record.generation > 1_000, "{record:?}");
}

#[tokio::test(start_paused = true)]
async fn restarting_gossip_keeps_all_nodes_listed() {
    let (mesh, ids) = Mesh::of(10).await;
    let before = mesh.view(ids[0], ids[4]).unwrap();
    mesh.map(ids[4]).restart().await.unwrap();
    mesh.throughout("all nodes see each other", 6 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    let after = mesh.view(ids[0], ids[4]).unwrap();
    assert!(after.generation > before.generation && after.version > before.version);
    assert_eq!(after.incarnation, before.incarnation);
}

#[tokio::test(start_paused = true)]
async fn an_oversized_record_is_rejected_and_the_previous_record_stays_valid() {
    let (mesh, ids) = Mesh::of(2).await;
    let many = (0..200).map(|number| service(&format!("service.Number{number}")));
    let refused = mesh.map(ids[0]).announce(|own| own.services.extend(many)).unwrap_err();
    let AnnounceError::TooLarge(too_large) = refused else { panic!("{refused}") };
    assert_eq!(too_large.limit, RECORD_BYTES_MAX);
    assert!(too_large.bytes > RECORD_BYTES_MAX);
    assert!(refused.to_string().contains("4096"), "{refused}");

    mesh.map(ids[0]).announce(|own| own.zone = Some("cellar".to_owned())).unwrap();
    let is_known = |mesh: &Mesh| mesh.view(ids[1], ids[0]).is_some_and(|node| node.zone.is_some());
    mesh.until("later changes arrive", SECOND, is_known).await;
    assert_eq!(mesh.view(ids[1], ids[0]).unwrap().services.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn forty_services_fit_into_a_record() {
    let (mesh, ids) = Mesh::of(2).await;
    let forty = (0..40).map(|number| service(&format!("company.product.Service{number}")));
    mesh.map(ids[0]).announce(|own| own.services = forty.collect()).unwrap();
    let is_known = |mesh: &Mesh| mesh.view(ids[1], ids[0]).is_some_and(|node| node.services.len() == 40);
    mesh.until("the record arrives", SECOND, is_known).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_mesh_rejects_another_node_and_counts_the_rejection() {
    let mut mesh = Mesh::with(Config::local());
    mesh.config.nodes_max = 3;
    let mut ids = Vec::new();
    for number in 0..3 {
        ids.push(mesh.start(&format!("node-{number}"), 1).await);
        mesh.greet(ids[number], ids[0]);
    }
    mesh.until("all three nodes see each other", 5 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    let late = mesh.start("late", 1).await;
    mesh.greet(late, ids[0]);
    mesh.throughout("the extra node stays unlisted", 3 * SECOND, |mesh| {
        ids.iter().all(|id| mesh.view(*id, late).is_none())
    })
    .await;
    assert!(mesh.map(ids[0]).stats().rejections(qmesh_discovery::Rejection::Full) > 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_is_still_discovered_after_two_hundred_restarts() {
    let (mut mesh, ids) = Mesh::of(4).await;
    let others = [ids[0], ids[1], ids[2]];
    for start in 2..=200 {
        mesh.kill(ids[3]);
        mesh.start("node-3", start).await;
        mesh.greet(ids[3], ids[0]);
        let is_new = |mesh: &Mesh| {
            others.iter().all(|id| mesh.view(*id, ids[3]).is_some_and(|node| node.incarnation == start))
        };
        mesh.until("all nodes see the new incarnation", 3 * SECOND, |mesh| {
            is_new(mesh) && mesh.all_see_exactly(&ids)
        })
        .await;
    }
    mesh.throughout("all nodes stay listed", 5 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
}

#[tokio::test(start_paused = true)]
async fn dead_nodes_are_evicted_for_new_nodes_when_the_mesh_is_full() {
    let mut mesh = Mesh::with(Config::local());
    mesh.config.nodes_max = 8;
    let first = mesh.start("first", 1).await;
    let second = mesh.start("second", 1).await;
    mesh.greet(first, second);
    for number in 0..40 {
        let short_lived = mesh.start(&format!("job-{number}"), 1).await;
        mesh.greet(short_lived, first);
        mesh.until("all nodes see the short-lived node", 10 * SECOND, |mesh| {
            mesh.all_see_exactly(&[first, second, short_lived])
        })
        .await;
        mesh.kill(short_lived);
        mesh.until("the dead node is removed", 5 * SECOND, |mesh| mesh.all_see_exactly(&[first, second]))
            .await;
    }
    mesh.throughout("no dead node reappears", 10 * SECOND, |mesh| mesh.all_see_exactly(&[first, second]))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_is_forgotten_but_idle_nodes_are_not() {
    let (mut mesh, mut ids) = Mesh::of(4).await;
    mesh.kill(ids.remove(0));
    mesh.until("the dead node is removed", 2 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    let versions = || Vec::from_iter(ids.iter().map(|id| mesh.map(*id).directory().version()));
    let before = versions();
    tokio::time::sleep(mesh.config.dead_grace.mul_f64(0.9)).await;
    assert!(ids.iter().all(|id| mesh.map(*id).stats().digest_nodes == 4), "the dead node is still tracked");
    tokio::time::sleep(mesh.config.dead_grace.mul_f64(1.1)).await;
    assert_eq!(versions(), before);
    assert!(ids.iter().all(|id| mesh.map(*id).stats().digest_nodes == 3));
}

#[tokio::test(start_paused = true)]
async fn seventy_nodes_detect_a_dead_host_within_six_seconds() {
    let (mut mesh, mut ids) = Mesh::with_config_and_nodes(Config::lan(), 70).await;
    mesh.throughout("all nodes stay alive", 4 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    ids.split_off(64).into_iter().for_each(|id| mesh.kill(id));
    mesh.until("the dead nodes are removed", 6 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_passes_on_the_records_that_were_pushed_to_it() {
    let (mut mesh, mut ids) = Mesh::of(3).await;
    for (gateway, name) in [(ids[0], "first"), (ids[1], "second"), (ids[2], "third")] {
        ids.push(mesh.start_behind(gateway, name).await);
        mesh.until("all nodes see each other", 2 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_fill_many_messages_reach_a_new_node() {
    let (mut mesh, mut ids) = Mesh::of(20).await;
    for id in &ids {
        let many = (0..45).map(|number| service(&format!("of.{}.Service{number}", id.short())));
        mesh.map(*id).announce(|own| own.services.extend(many)).unwrap();
    }
    let new_node = mesh.start_behind(ids[0], "newcomer").await;
    ids.push(new_node);
    let names = |mesh: &Mesh| mesh.map(new_node).directory().snapshot().service_names().len();
    let sees_all = |mesh: &Mesh| mesh.all_see_exactly(&ids) && names(mesh) == 20 * 45 + 1;
    mesh.until("the new node has all records", 5 * SECOND, sees_all).await;
}

#[tokio::test(start_paused = true)]
async fn failure_detection_tolerates_five_percent_loss() {
    let (mut mesh, mut ids) = Mesh::of(size::of(21, 50)).await;
    mesh.drop_one_in(20);
    mesh.throughout("all nodes stay alive", size::of(5, 30) * SECOND, |mesh| mesh.all_see_exactly(&ids))
        .await;
    let dead = ids.swap_remove(20);
    mesh.kill(dead);
    let took = mesh.until("the dead node is removed", 2 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    println!("with message loss, all nodes removed the killed node after {took:?}");
}

#[tokio::test(start_paused = true)]
async fn failure_detection_tolerates_high_latency() {
    let (mut mesh, mut ids) = Mesh::of(50).await;
    mesh.add_latency_ms(100);
    mesh.throughout("all nodes stay alive", 10 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    let dead = ids.swap_remove(20);
    mesh.kill(dead);
    let took = mesh.until("the dead node is removed", 4 * SECOND, |mesh| mesh.all_see_exactly(&ids)).await;
    println!("with high latency, all nodes removed the killed node after {took:?}");
}

size::also_in_full!(
    fifty_nodes_detect_a_killed_node_within_two_seconds,
    failure_detection_tolerates_five_percent_loss,
);
