//! Failure detectors in a simulated mesh with few sessions, without records or chitchat.

mod mesh;

use qmesh_test_support::size;

use self::mesh::{LostBatch, Mesh, id};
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
fn nodes_that_many_joins_starve_are_not_declared_dead() {
    for has_lost_session in [false, true] {
        let mut mesh = Mesh::just_joined(&Config::lan(), 200);
        mesh.stop(1..10);
        if has_lost_session {
            mesh.input(0, |detector, now| detector.suspect(id(1), now));
        }
        mesh.run(8 * SECOND);
        mesh.resume(1..10);
        mesh.run(4 * SECOND);
        mesh.assert_dead([]);
    }
}

#[test]
fn a_new_node_waits_for_starved_peers_until_it_has_met_its_seeds() {
    // The seeds may list nodes that are long gone, so their number applies only for a while.
    for (seeds, age, dead) in [(200, 0, &[][..]), (6, 0, &[1][..]), (200, 25, &[1][..])] {
        let mut mesh = Mesh::just_joined(&Config::local(), 6);
        (0..6).for_each(|node| mesh.input(node, |detector, now| detector.expect_nodes(seeds, now)));
        mesh.run(age * SECOND);
        mesh.stop([1]);
        mesh.run(20 * SECOND);
        mesh.assert_dead(dead.iter().copied());
        mesh.run(5 * SECOND);
        mesh.assert_dead([1]);
    }
}

#[test]
fn a_process_that_stalls_in_a_mass_start_on_one_host_is_not_declared_dead() {
    let mut mesh = Mesh::just_joined(&Config::local(), 200);
    mesh.stop([1]);
    mesh.run(9 * SECOND);
    mesh.assert_dead([]);
    mesh.run(21 * SECOND);
    mesh.assert_dead([1]);
}

#[test]
fn a_large_mesh_tolerates_a_pause_that_a_small_one_does_not() {
    for (size, dead) in [(40, &[1][..]), (100, &[][..])] {
        let mut mesh = Mesh::just_joined(&Config::local(), size);
        mesh.run(30 * SECOND);
        mesh.stop([1]);
        mesh.run(3 * SECOND);
        mesh.assert_dead(dead.iter().copied());
        mesh.run(3 * SECOND);
        mesh.assert_dead([1]);
    }
}

#[test]
fn slow_nodes_and_missing_sessions_start_no_roll_call_right_after_many_joins() {
    let mut mesh = Mesh::just_joined(&Config::lan(), 200);
    mesh.stop([1]);
    mesh.disconnect(2);
    mesh.run(4 * SECOND);
    assert_eq!(mesh.roll_calls(0), 0);
    mesh.run(4 * SECOND);
    assert_eq!(mesh.roll_calls(0), 1);
}

#[test]
fn a_death_right_after_many_joins_is_known_within_ten_seconds() {
    let mut mesh = Mesh::just_joined(&Config::lan(), 200);
    mesh.stop([1]);
    mesh.run(10 * SECOND);
    mesh.assert_dead([1]);
}

#[test]
fn a_rolling_restart_delays_no_verdict() {
    let config = Config::lan();
    let mut mesh = Mesh::new(&config, 5);
    mesh.stop([1]);
    for new in (1_000..1_048).map(id) {
        for node in 0..5 {
            mesh.input(node, |detector, now| {
                detector.register(new, 1, now);
                detector.heard(new, now, now);
                detector.remove(new);
            });
        }
        mesh.run(config.interval / 4);
    }
    mesh.assert_dead([1]);
}

#[test]
fn steady_joins_delay_no_verdict() {
    let mut mesh = Mesh::new(&Config::lan(), 5);
    for second in 0..36 {
        if second == 30 {
            mesh.stop([1]);
        }
        mesh.record_joins([1]);
        mesh.run(SECOND);
    }
    mesh.assert_dead([1]);
}

#[test]
fn nodes_that_join_roll_calls_late_keep_no_dead_node_alive() {
    let mut mesh = Mesh::new(&Config::lan(), 20);
    for node in 2..16 {
        if node == 6 {
            mesh.stop([1]);
        }
        // Under churn, one roll call follows another, and new nodes learn of each in its middle.
        mesh.input(0, |detector, _| detector.wants_roll_call = true);
        mesh.input(node, |detector, _| detector.roll_call = None);
        for peer in mesh.peers(node) {
            mesh.input(peer, |detector, now| {
                detector.roll_call.iter_mut().for_each(|roll_call| roll_call.set_in_sync(id(node), false));
                detector.greet(id(node), now);
            });
        }
        mesh.run(SECOND);
    }
    assert!(!mesh.alive(0).contains(&id(1)));
    mesh.run(4 * SECOND);
    mesh.assert_dead([1]);
}

#[test]
fn a_late_node_of_a_mass_start_delays_verdicts_again() {
    let mut mesh = Mesh::new(&Config::lan(), 5);
    mesh.record_joins([1; 200]);
    mesh.stop([1]);
    mesh.run(9 * SECOND);
    mesh.record_joins([1]);
    mesh.run(9 * SECOND);
    mesh.assert_dead([]);
    mesh.run(2 * SECOND);
    mesh.assert_dead([1]);
}

#[test]
fn established_nodes_count_as_joins_in_a_merge_but_not_for_a_new_node() {
    for (uptime, dead) in [(SECOND, &[1][..]), (60 * SECOND, &[][..])] {
        let mut mesh = Mesh::new(&Config::lan(), 5);
        (0..5).for_each(|node| mesh.input(node, |detector, _| detector.start_run(3_600_000)));
        mesh.run(uptime);
        mesh.record_joins([1; 500]);
        mesh.stop([1]);
        mesh.run(6 * SECOND);
        mesh.assert_dead(dead.iter().copied());
    }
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
fn a_node_whose_only_peer_leaves_is_declared_dead() {
    let mut mesh = Mesh::new(&Config::lan(), 20);
    mesh.firewall(1, 2);
    mesh.run(20 * SECOND);
    mesh.leave(2);
    mesh.run(6 * SECOND);
    mesh.assert_dead([1, 2]);
}

#[test]
fn a_dead_node_that_a_stale_answer_revives_is_declared_dead_again() {
    let mut mesh = Mesh::new(&Config::lan(), 20);
    mesh.stop([1]);
    mesh.run(20 * SECOND);
    mesh.disconnect(1);
    let stale = Liveness { roll_call: 1, present: [id(0), id(1)].into(), ..Liveness::default() };
    mesh.input(3, |detector, now| detector.received(id(0), stale, now));
    mesh.run(2 * SECOND);
    assert!((2..20).all(|node| mesh.alive(node).contains(&id(1))));
    mesh.run(15 * SECOND);
    assert!((2..20).all(|node| mesh.alive(node).len() == 18 && !mesh.alive(node).contains(&id(1))));
}

#[test]
fn departures_cause_roll_calls_only_if_a_node_is_not_probed_and_then_few() {
    for (has_firewall, roll_calls) in size::cases([(false, 0), (true, 2)]) {
        let mut mesh = Mesh::new(&Config::lan(), 200);
        if has_firewall {
            mesh.firewall(1, 0);
        }
        for node in 10..20 {
            mesh.leave(node);
            mesh.run(SECOND);
        }
        mesh.run(6 * SECOND);
        mesh.assert_dead(10..20);
        assert_eq!(mesh.roll_calls(0), roll_calls);
    }
}

#[test]
fn no_single_lost_batch_misleads_a_node_with_one_session() {
    for (link, after) in (0..8).flat_map(|after| [((0, 1), after), ((1, 0), after)]) {
        let mut mesh = Mesh::new(&Config::local(), 30);
        mesh.firewall(1, 0);
        mesh.lost_batch = Some(LostBatch { link, after });
        mesh.input(0, |detector, now| detector.suspect(id(2), now));
        mesh.run(2 * SECOND);
        mesh.assert_dead([]);
    }
}

#[test]
fn a_node_with_one_session_tolerates_five_percent_loss() {
    let mut mesh = Mesh::new(&Config::local(), 20);
    mesh.firewall(1, 0);
    mesh.loss_one_in = 20;
    for _ in 0..60 {
        mesh.input(0, |detector, now| detector.suspect(id(2), now));
        mesh.run(2 * SECOND);
    }
    mesh.assert_dead([]);
}

#[test]
fn a_node_that_stalls_regularly_still_declares_a_death() {
    for nodes in [2, 5] {
        let mut mesh = Mesh::new(&Config::lan(), nodes);
        mesh.stop([1]);
        for _ in 0..30 {
            mesh.stop([0]);
            mesh.run(SECOND * 13 / 5);
            mesh.resume([0]);
            mesh.run(2 * SECOND);
        }
        mesh.assert_dead([1]);
    }
}

/// Sends each of `targets` a roll call once per `period`, each with a higher number than the one before.
fn flood(mesh: &mut Mesh, targets: &[usize], period: Duration, rounds: std::ops::Range<u64>) {
    for round in rounds {
        for (target, roll_call) in targets.iter().zip(round * 1_000..) {
            let forged = Liveness { roll_call, present: [id(0)].into(), ..Liveness::default() };
            mesh.input(*target, |detector, now| detector.received(id(0), forged, now));
        }
        mesh.run(period);
    }
}

#[test]
fn rising_numbers_suspend_no_verdict_and_start_few_roll_calls() {
    let mut mesh = Mesh::new(&Config::lan(), 20);
    flood(&mut mesh, &[3], SECOND, 1..5);
    mesh.stop([1]);
    flood(&mut mesh, &[3], SECOND, 5..15);
    mesh.assert_dead([1]);
    assert!((2..20).all(|node| mesh.roll_calls(node) <= 10));
}

#[test]
fn an_early_roll_call_leaves_the_full_time_to_answer_it() {
    let mut mesh = Mesh::new(&Config::lan(), 5);
    mesh.stop([1]);
    for roll_call in [1, 2] {
        let message = Liveness { roll_call, present: [id(0)].into(), ..Liveness::default() };
        mesh.input(2, |detector, now| detector.received(id(0), message, now));
        mesh.run(SECOND * 7 / 5);
    }
    mesh.run(SECOND);
    mesh.assert_dead([]);
    mesh.run(3 * SECOND);
    mesh.assert_dead([1]);
}

#[test]
fn a_short_pause_after_a_flood_of_roll_calls_is_no_death() {
    for targets in [vec![3], Vec::from_iter(1..30)] {
        let mut mesh = Mesh::new(&Config::lan(), 30);
        mesh.firewall(4, 5);
        mesh.latency = Duration::from_millis(20);
        flood(&mut mesh, &targets, SECOND / 20, 1..600);
        mesh.stop([1, 2]);
        mesh.run(SECOND * 9 / 4);
        mesh.resume([1]);
        mesh.run(10 * SECOND);
        mesh.assert_dead([2]);
        let roll_calls = mesh.roll_calls(3);
        // The 600 numbers start at most two roll calls per `Timing::quiet`.
        assert!((3..30).all(|node| mesh.roll_calls(node) <= 45));
        mesh.run(10 * SECOND);
        assert_eq!(mesh.roll_calls(3), roll_calls, "the roll calls have stopped");
    }
}

size::also_in_full!(departures_cause_roll_calls_only_if_a_node_is_not_probed_and_then_few);
