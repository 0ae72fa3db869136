//! Tests of `qmesh::testing`: manual fault injection, the built-in checks, and the exact replay of a seed.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::testing::{CallKind, Fault, Link, LogEntry, Mesh, MeshBuilder, each_seed, seeds, simulate};
use qmesh_test_support::size;
use qmesh_tests::{EXPECTED_PANIC, accounts, expect_panics, millis, secs, spawn, swarm, work};

fn mesh(seed: u64) -> MeshBuilder {
    // `furnish` configures each node whenever that node starts or restarts.
    Mesh::builder().nodes(4).seed(seed).furnish(|_, node| node.serve(work::server()))
}

#[tokio::test(start_paused = true)]
async fn a_mesh_heals_after_a_crash_and_a_ten_minute_partition() {
    let mesh = mesh(1).build().await;
    let client = mesh.client::<work::WorkClient>(0);
    client.whoami().await.unwrap();

    mesh.crash(2);
    assert!(mesh.running(2).is_none() && mesh.named("node-2").is_none());
    // `agree` waits for membership to converge.
    mesh.agree(secs(5)).await;
    mesh.restart(2).await;
    mesh.agree(secs(5)).await;

    for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        mesh.cut(one, other);
    }
    tokio::time::sleep(Duration::from_mins(size::of(1, 10))).await;
    assert_eq!(mesh.node(0).directory().snapshot().nodes().len(), 2);
    assert_eq!(mesh.node(3).directory().snapshot().nodes().len(), 2);
    mesh.heal();
    mesh.agree(secs(20)).await;
    client.whoami().timeout(secs(2)).await.unwrap();
    mesh.stop(1).await;
    mesh.agree(secs(2)).await;
    mesh.shutdown().await;
}

/// A node may dial another node twice at once: by the address of a seed, and by the address in its
/// record.
#[test]
fn nodes_that_start_together_keep_the_same_sessions() {
    let failing_seeds = (0..size::of(4, 64_u64)).filter(|seed| {
        let (built, log) = simulate(async {
            let jittery = Link { delay: millis(2), jitter: millis(10), loss: 0.0 };
            let link = if seed.is_multiple_of(2) { Link::default() } else { jittery };
            let mesh = mesh(*seed).nodes(6).link(link).build().await;
            let built = mesh.elapsed();
            // Wait longer than a replaced session may stay open.
            tokio::time::sleep(secs(7)).await;
            mesh.shutdown().await;
            built
        });
        let settled = |entry: &&LogEntry| entry.at > built + millis(400) && entry.at < built + secs(7);
        log.entries().iter().filter(settled).any(|entry| entry.what.contains("session_down"))
    });
    assert_eq!(
        failing_seeds.collect::<Vec<_>>(),
        Vec::<u64>::new(),
        "these seeds lost sessions without a fault"
    );
}

#[test]
fn a_seed_replays_exactly() {
    expect_panics();
    for seed in size::cases(100..104) {
        let ((one, first), (other, second)) = (swarm::run(seed), swarm::run(seed));
        assert_eq!(one.violations, Vec::<String>::new(), "seed {seed}");
        let (first, second) = (first.entries(), second.entries());
        for (at, (one, other)) in first.iter().zip(&second).enumerate() {
            assert_eq!(
                one,
                other,
                "event {at} of seed {seed}\n{}\n--\n{}",
                events_around(&first, at),
                events_around(&second, at)
            );
        }
        assert_eq!((first.len(), one.fingerprint), (second.len(), other.fingerprint));
        assert!(first.len() > 500, "{} events", first.len());
    }
}

/// Formats the events around index `at`.
fn events_around(entries: &[LogEntry], at: usize) -> String {
    let lines = entries[at.saturating_sub(8)..entries.len().min(at + 3)].iter();
    lines.map(|entry| format!("{entry}\n")).collect()
}

#[test]
#[ignore = "slow"]
fn slow_different_seeds_give_different_runs() {
    let [one, other] = [100, 101].map(|seed| swarm::run(seed).0);
    assert_ne!(one.fingerprint, other.fingerprint);
}

#[test]
fn a_failing_seed_stops_the_remaining_seeds() {
    let ran = Mutex::new(Vec::new());
    let failed = catch_unwind(AssertUnwindSafe(|| {
        each_seed(seeds(5..9, None), async |seed| {
            ran.lock().push(seed);
            assert!(seed != 6, "{EXPECTED_PANIC}");
        });
    }));
    expect_panics();
    assert!(failed.is_err());
    assert_eq!(*ran.lock(), [5, 6]);
    assert_eq!(seeds(0..9, Some("7".to_owned())), [7]);
}

#[tokio::test(start_paused = true)]
async fn leaks_are_reported_at_shutdown() {
    let mesh = mesh(1).build().await;
    let client = mesh.client::<work::WorkClient>(0);
    let forgotten = spawn(std::future::pending::<()>());
    // Record the start of a call in the ledger, which tracks the calls of a simulation. Never record its
    // result.
    let unfinished_call = mesh.ledger().start(CallKind::Once, secs(1));
    let report = mesh.finish().await;
    let message = report.violations.join("; ");
    assert!(
        message.contains("1 tasks are still running, but 0 were running before the mesh started"),
        "{message}"
    );
    assert!(message.contains("it never finished"), "{message}");
    // `lives_held` counts the stopped nodes that are still in memory.
    assert_eq!(report.lives_held, 1, "the client still holds the node's state");
    forgotten.abort();
    drop((client, unfinished_call));
}

#[tokio::test(start_paused = true)]
async fn a_node_rejoins_after_its_wall_clock_jumps_back() {
    let mesh = mesh(3).build().await;
    mesh.inject(Fault::ClockJump(1, -3_600_000)).await;
    mesh.restart(1).await;
    mesh.agree(secs(20)).await;
    mesh.client::<work::WorkClient>(1).whoami().timeout(secs(5)).await.unwrap();
    mesh.shutdown().await;
}

/// In these seeds, two instances fail at once, and calls are too rare to make either one a suspect.
#[test]
fn a_hedge_avoids_the_second_failing_instance() {
    for seed in size::cases([1_090_532_353, 1_090_532_692]) {
        assert_eq!(swarm::run(seed).0.violations, [""; 0], "seed {seed}");
    }
}

size::also_in_full!(
    a_hedge_avoids_the_second_failing_instance,
    a_seed_replays_exactly,
    a_mesh_heals_after_a_crash_and_a_ten_minute_partition,
    nodes_that_start_together_keep_the_same_sessions
);

#[test]
fn the_log_has_the_lines_of_the_program_but_not_those_of_libraries() {
    let ((), log) = simulate(async {
        tracing::debug!(target: "shop", items = 2, "an order is placed");
        tracing::info!(target: "hyper::client", "a connection is reused");
    });
    assert_eq!(
        Vec::from_iter(log.entries().into_iter().map(|it| it.what)),
        ["shop: an order is placed items=2"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_second_furnish_adds_to_the_first() {
    let mesh = mesh(1).furnish(|_, node| node.serve(work::server().named("tests.Second"))).build().await;
    for service in ["tests.Work", "tests.Second"] {
        mesh.node(0).client_named::<work::WorkClient>(service).whoami().fail_fast().await.unwrap();
    }
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_mesh_agrees_only_once_a_restarted_node_offers_its_entities() {
    let store = accounts::Store::default();
    let mesh = Mesh::builder().furnish(move |_, node| node.serve(accounts::server(&store))).build().await;
    mesh.restart(2).await;
    mesh.agree(secs(5)).await;
    for node in mesh.nodes() {
        assert_eq!(node.directory().snapshot().endpoints("tests.Account").len(), 3, "{}", node.name());
    }
    mesh.shutdown().await;
}
