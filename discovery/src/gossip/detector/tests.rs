//! Failure detectors in a simulated mesh with few sessions, without records or chitchat.

mod mesh;

use self::mesh::{Mesh, id};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_silent_death_is_known_everywhere_within_five_seconds_at_every_size() {
    for nodes in [2, 10, 30, 60, 70, 100, 200] {
        let mut mesh = Mesh::new(&Config::lan(), nodes);
        mesh.run(3 * SECOND);
        mesh.stop([1]);
        mesh.run(5 * SECOND);
        mesh.assert_dead([1]);
    }
}

#[test]
fn the_message_rate_at_rest_is_independent_of_the_size() {
    for nodes in [10, 200] {
        let mut mesh = Mesh::new(&Config::lan(), nodes);
        mesh.run(4 * SECOND);
        let before = mesh.sent;
        mesh.run(8 * SECOND);
        // Eight probes, at most one extra probe, and their responses.
        assert!((16 * nodes..=18 * nodes).contains(&(mesh.sent - before)));
        assert_eq!(mesh.roll_calls(0), 0);
    }
}

#[test]
fn one_roll_call_finds_a_run_of_dead_neighbours() {
    let mut mesh = Mesh::new(&Config::lan(), 60);
    let mut ring = Vec::from_iter(0..60);
    ring.sort_by_key(|node| id(*node));
    mesh.run(3 * SECOND);
    mesh.stop(ring[10..22].iter().copied());
    mesh.run(6 * SECOND);
    mesh.assert_dead(ring[10..22].iter().copied());
    assert_eq!(mesh.roll_calls(ring[0]), 1);
}

#[test]
fn a_node_survives_the_death_of_all_its_neighbours_and_of_half_the_mesh() {
    for config in [Config::local(), Config::lan()] {
        let mut mesh = Mesh::new(&config, 70);
        let dead: BTreeSet<_> = mesh.peers(0).into_iter().chain(35..70).collect();
        mesh.run(3 * SECOND);
        mesh.stop(dead.iter().copied());
        mesh.run(config.interval * 16);
        mesh.assert_dead(dead);
    }
}

#[test]
fn an_isolated_node_declares_all_others_dead_and_returns() {
    let mut mesh = Mesh::new(&Config::lan(), 40);
    mesh.broken.extend((1..40).map(|other| (0, other)));
    mesh.run(6 * SECOND);
    assert_eq!((mesh.alive(0).len(), mesh.alive(1).len()), (0, 38));
    mesh.run(10 * SECOND);
    mesh.broken.clear();
    mesh.run(4 * SECOND);
    assert!((0..40).all(|node| mesh.alive(node).len() == 39));
}

#[test]
fn a_node_with_one_working_link_stays_alive() {
    let mut mesh = Mesh::new(&Config::local(), 30);
    let last = mesh.peers(0)[0];
    mesh.broken.extend((1..30).filter(|other| *other != last).map(|other| (0, other)));
    mesh.run(20 * SECOND);
    assert!(mesh.roll_calls(1) > 0);
    mesh.assert_dead([]);
}

#[test]
fn heavy_loss_and_latency_cause_no_false_alarm() {
    let mut mesh = Mesh::new(&Config::local(), 30);
    (mesh.loss_one_in, mesh.latency) = (4, Duration::from_millis(100));
    mesh.run(30 * SECOND);
    assert!(mesh.roll_calls(1) > 0);
    mesh.stop([1]);
    mesh.run(5 * SECOND);
    mesh.assert_dead([1]);
}

/// Entities rely on this to decide whether they must reload after a pause.
#[test]
fn a_pause_below_the_minimum_silence_is_no_death_even_during_a_roll_call() {
    let config = Config::local();
    let mut mesh = Mesh::new(&config, 30);
    mesh.run(3 * SECOND);
    mesh.stop([1, 2]);
    mesh.input(0, |detector, now| detector.suspect(id(2), now));
    mesh.run(config.silence_min - config.interval);
    mesh.resume([1]);
    mesh.run(4 * SECOND);
    mesh.assert_dead([2]);
}

#[test]
fn nodes_that_run_a_tenth_of_the_time_declare_no_death() {
    let mut mesh = Mesh::new(&Config::local(), 30);
    mesh.stop(0..30);
    for group in (0..10).cycle().take(40) {
        mesh.resume(group * 3..group * 3 + 3);
        mesh.run(Duration::from_millis(400));
        mesh.stop(group * 3..group * 3 + 3);
    }
    mesh.resume(0..30);
    mesh.run(10 * SECOND);
    mesh.assert_dead([]);
}

#[test]
fn a_node_that_resumes_returns_and_revives_no_other_node() {
    let mut mesh = Mesh::new(&Config::local(), 20);
    mesh.stop([1]);
    mesh.run(3 * SECOND);
    mesh.stop([2]);
    mesh.run(6 * SECOND);
    mesh.assert_dead([1, 2]);
    mesh.resume([1]);
    mesh.run(8 * SECOND);
    assert!((0..20).all(|node| node == 2 || mesh.alive(node).len() == 18));
    assert_eq!(mesh.deaths.iter().filter(|(_, dead)| *dead == 2).count(), 19, "each node reports it once");
}

#[test]
fn forged_roll_calls_remove_no_node_and_leave_the_detector_working() {
    let mut mesh = Mesh::new(&Config::local(), 20);
    mesh.run(SECOND);
    let invented = (1_000..2_500).map(id).collect();
    let forged = |roll_call, present| Liveness { roll_call, present, ..Liveness::default() };
    mesh.input(3, |detector, now| detector.received(id(0), forged(5, invented), now));
    for (step, number) in [9, 2, 1 << 40, 7, u64::MAX, 0, u64::MAX - 1, 1].into_iter().enumerate() {
        mesh.run(Duration::from_millis(400));
        mesh.input(step + 1, |detector, now| detector.received(id(0), forged(number, [id(0)].into()), now));
        mesh.input(step + 2, |detector, now| detector.suspect(id(19), now));
    }
    mesh.stop([1]);
    mesh.run(8 * SECOND);
    mesh.assert_dead([1]);
}

#[test]
fn a_mixed_mesh_trusts_heartbeats_and_sends_older_nodes_nothing() {
    let (config, mut now) = (Config::lan(), Instant::now());
    let mut detector = Detector::new(id(0), &config, now);
    // Node 2 is reachable only through node 1, which runs an older version.
    for (node, answers_roll_calls) in [(1, false), (2, true)] {
        detector.register(Registration { id: id(node), generation: 1, answers_roll_calls }, now);
    }
    detector.greet(id(1), now);
    let mut run = |time: Duration, heartbeats: Option<&[NodeId]>| {
        let (end, mut changes) = (now + time, Vec::new());
        while now < end {
            now += config.interval / 2;
            heartbeats.inspect(|heartbeats| detector.received_digest(id(1), heartbeats, now));
            let cx = Context { now, view: 1, extra_delay: Duration::ZERO, reaches: &|peer| peer == id(1) };
            assert!(detector.poll(&cx).messages.is_empty());
            changes.extend(detector.take_change().map(|alive| alive.len()));
        }
        (changes, detector.is_mixed())
    };
    assert_eq!(run(config.dead_grace, Some(&[id(1), id(2)])), (vec![1, 2], true));
    assert_eq!(run(7 * SECOND, Some(&[id(1)])), (vec![1], true));
    assert_eq!(run(8 * SECOND, None), (vec![0], false));
}
