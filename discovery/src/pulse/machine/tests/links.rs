//! Tests of the protocol on bad networks: partitions, lost messages and long delays.

use qmesh_test_support::size;

use super::*;

#[test]
fn a_partition_heals_while_its_nodes_remember_each_other() {
    let mut world = World::of(20);
    let ids = world.ids.clone();
    let (left, right) = ids.split_at(9);
    world.partitioned = left.iter().copied().collect();
    world.run_until_views_match(MILLIS * 4_000, left, left);
    world.run_until_views_match(MILLIS * 4_000, right, right);
    world.run(Duration::from_mins(1));
    world.partitioned.clear();
    let took = world.run_until_views_match(MILLIS * 8_000, &ids, &ids);
    assert!(took < MILLIS * 4_000, "{took:?}");
}

#[test]
fn a_node_stays_alive_while_one_peer_receives_its_messages() {
    let mut world = World::of(5);
    let (remote, gateway) = (world.ids[4], world.ids[2]);
    let ids = world.ids.clone();
    // From now on, `remote` exchanges messages only with `gateway`.
    world.remote = Some((remote, gateway));
    for id in ids.iter().filter(|id| **id != gateway) {
        world.act(*id, |machine, now| machine.suspect(remote, now));
    }
    for _ in 0..200 {
        world.run(MILLIS * 50);
        world.assert_all_see(5);
    }
}

#[test]
fn five_percent_loss_causes_no_false_deaths_and_does_not_delay_detection() {
    let mut world = World::of(60);
    world.loss = 5;
    for _ in 0..size::of(40, 600) {
        world.run(MILLIS * 50);
        world.assert_all_see(60);
    }
    world.kill(world.ids[20]);
    let ids = world.ids.clone();
    world.run_until_views_match(MILLIS * 1_600, &ids, &ids);
}

#[test]
fn a_node_that_cannot_receive_stays_listed_but_sees_no_peers_until_it_recovers() {
    let mut world = World::of(10);
    let (ids, cannot_receive) = (world.ids.clone(), world.ids[6]);
    world.cannot_receive.insert(cannot_receive);
    world.run_until_views_match(MILLIS * 2_000, &[cannot_receive], &[cannot_receive]);
    let others: Vec<_> = ids.iter().copied().filter(|id| *id != cannot_receive).collect();
    for _ in 0..200 {
        world.run(MILLIS * 50);
        assert!(others.iter().all(|id| world.view(*id).len() == 10));
    }
    world.cannot_receive.clear();
    world.run_until_views_match(MILLIS * 1_000, &ids, &ids);
}

#[test]
fn a_node_that_cannot_send_is_declared_dead_until_it_recovers() {
    let mut world = World::of(10);
    let (ids, cannot_send) = (world.ids.clone(), world.ids[6]);
    world.cannot_send.insert(cannot_send);
    let others: Vec<_> = ids.iter().copied().filter(|id| *id != cannot_send).collect();
    world.run_until_views_match(MILLIS * 2_000, &others, &others);
    for _ in 0..200 {
        world.run(MILLIS * 50);
        assert!(others.iter().all(|id| world.view(*id).len() == 9));
        assert_eq!(world.view(cannot_send).len(), 10);
    }
    world.cannot_send.clear();
    world.run_until_views_match(MILLIS * 1_000, &ids, &ids);
}

#[test]
fn latency_above_an_eighth_of_an_interval_delays_failure_detection() {
    for (delay, detection_limit_ms) in
        size::cases([(10, 1_450), (25, 1_450), (50, 2_500), (100, 4_000), (200, 6_000)])
    {
        let mut world = World::of(60);
        world.delay = MILLIS * delay;
        world.run(MILLIS * 2_000);
        world.kill(world.ids[20]);
        let ids = world.ids.clone();
        world.run_until_views_match(MILLIS * detection_limit_ms, &ids, &ids);
    }
}

size::also_in_full!(
    latency_above_an_eighth_of_an_interval_delays_failure_detection,
    five_percent_loss_causes_no_false_deaths_and_does_not_delay_detection
);
