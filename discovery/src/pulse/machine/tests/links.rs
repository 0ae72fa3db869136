//! Machines over bad networks: partitions, lost messages and long delays.

use super::*;

#[test]
fn a_partition_heals_while_its_nodes_remember_each_other() {
    let mut world = World::of(20);
    let ids = world.ids.clone();
    let (left, right) = ids.split_at(9);
    world.partitioned = left.iter().copied().collect();
    world.until(MILLIS * 4_000, left, left);
    world.until(MILLIS * 4_000, right, right);
    world.run(Duration::from_mins(1));
    world.partitioned.clear();
    let took = world.until(MILLIS * 8_000, &ids, &ids);
    assert!(took < MILLIS * 4_000, "{took:?}");
}

#[test]
fn a_node_stays_alive_while_one_peer_receives_its_messages() {
    let mut world = World::of(5);
    let (remote, gate) = (world.ids[4], world.ids[2]);
    let ids = world.ids.clone();
    world.remote = Some((remote, gate));
    for id in ids.iter().filter(|id| **id != gate) {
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
    for _ in 0..600 {
        world.run(MILLIS * 50);
        world.assert_all_see(60);
    }
    world.kill(world.ids[20]);
    let ids = world.ids.clone();
    world.until(MILLIS * 1_600, &ids, &ids);
}

#[test]
fn a_node_that_cannot_receive_stays_listed_but_sees_no_peers_until_it_recovers() {
    let mut world = World::of(10);
    let (ids, deaf) = (world.ids.clone(), world.ids[6]);
    world.deaf.insert(deaf);
    world.until(MILLIS * 2_000, &[deaf], &[deaf]);
    let others: Vec<_> = ids.iter().copied().filter(|id| *id != deaf).collect();
    for _ in 0..200 {
        world.run(MILLIS * 50);
        assert!(others.iter().all(|id| world.view(*id).len() == 10));
    }
    world.deaf.clear();
    world.until(MILLIS * 1_000, &ids, &ids);
}

#[test]
fn a_node_that_cannot_send_is_declared_dead_until_it_recovers() {
    let mut world = World::of(10);
    let (ids, mute) = (world.ids.clone(), world.ids[6]);
    world.mute.insert(mute);
    let others: Vec<_> = ids.iter().copied().filter(|id| *id != mute).collect();
    world.until(MILLIS * 2_000, &others, &others);
    for _ in 0..200 {
        world.run(MILLIS * 50);
        assert!(others.iter().all(|id| world.view(*id).len() == 9));
        assert_eq!(world.view(mute).len(), 10);
    }
    world.mute.clear();
    world.until(MILLIS * 1_000, &ids, &ids);
}

#[test]
fn latency_above_an_eighth_of_an_interval_delays_failure_detection() {
    for (delay, latest) in [(10, 1_450), (25, 1_450), (50, 2_500), (100, 4_000), (200, 6_000)] {
        let mut world = World::of(60);
        world.delay = MILLIS * delay;
        world.run(MILLIS * 2_000);
        world.kill(world.ids[20]);
        let ids = world.ids.clone();
        world.until(MILLIS * latest, &ids, &ids);
    }
}
