//! A version's share rises only by a passed step or a command that says so.

use qmesh::{
    policy::{
        CanaryState, CanaryStatus, Change, ChangeError, ChangeRequest, Drained, Policy, RolloutAction::*,
    },
    testing::{Fault, Mesh},
};
use qmesh_tests::secs;
use tokio::time::sleep;

use super::fleet::{CALLER, Fleet, NEW, SERVICE, apply, canary, control, events};

const SLOW: &str = "hold = \"1h\"";

async fn start(keys: &str) -> Fleet {
    let fleet = Fleet::start().await;
    fleet.apply(&canary(keys)).await;
    fleet
}

async fn status(fleet: &Fleet) -> CanaryStatus {
    fleet.mesh.node(CALLER).policy_status().await.canaries.remove(0)
}

async fn has_finding(fleet: &Fleet, kind: &str) -> bool {
    fleet.mesh.node(CALLER).diagnose().await.findings.iter().any(|it| it.kind == kind)
}

async fn refusal(fleet: &Fleet, change: Change) -> ChangeError {
    fleet.submit(CALLER, fleet.mesh.authority(), change).await.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn backing_out_of_a_canary_leaves_it_without_calls() {
    let fleet = Fleet::start().await;
    for change in [Change::Undo, apply(&canary(SLOW).replace("\"2\"", "\"3\"")), apply("# Another team.")] {
        fleet.apply(&canary(SLOW)).await;
        assert!(matches!(fleet.calls_of_new().await, [1..25, 0]));
        fleet.change(change).await;
        assert_eq!(fleet.calls_of_new().await, [0, 0]);
        assert!(has_finding(&fleet, "canary").await);
    }
    for version in 10..30 {
        fleet.apply(&canary(SLOW).replace("\"2\"", &format!("\"{version}\""))).await;
    }
    assert_eq!(fleet.calls_of_new().await, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn an_abort_outlasts_files_restarts_and_a_promotion_beyond_a_partition() {
    let fleet = start(SLOW).await;
    fleet.mesh.inject(Fault::Isolate(0)).await;
    fleet.submit(0, fleet.mesh.authority(), control(Abort)).await.unwrap();
    fleet.change(control(Promote)).await;
    fleet.apply("# Later.").await;
    fleet.mesh.restart(NEW).await;
    fleet.mesh.mend().await;
    assert_eq!(fleet.calls_of_new().await, [0, 0]);
    for change in [apply(&canary(SLOW)), apply(&format!("{SERVICE}\nsplit = {{ 2 = 1 }}")), control(Promote)]
    {
        assert!(refusal(&fleet, change).await.to_string().contains("qmesh canary readmit tests.Shelf 2"));
    }
    fleet.change(Change::Undo).await;
    assert_eq!(fleet.calls_of_new().await, [0, 0]);

    fleet.change(control(Readmit)).await;
    assert!(matches!(fleet.calls_of_new().await, [1..25, 0]));
    fleet.change(Change::Undo).await;
    assert_eq!(fleet.calls_of_new().await, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_promotion_outlasts_its_line_and_is_rolled_back_by_undo_or_abort() {
    let fleet = start(SLOW).await;
    fleet.change(control(Promote)).await;
    fleet.apply("# Another team.").await;
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
    fleet.change(Change::Undo).await;
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
    fleet.change(Change::Undo).await;
    assert_eq!(fleet.calls_of_new().await, [0, 0]);

    fleet.change(control(Readmit)).await;
    fleet.change(control(Promote)).await;
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
    fleet.mesh.stop(0).await;
    fleet.mesh.stop(1).await;
    sleep(secs(3)).await;
    assert!(matches!(refusal(&fleet, control(Abort)).await, ChangeError::Unsafe(_)));
    fleet.mesh.mend().await;
    fleet.change(control(Abort)).await;
    let tally = fleet.load(CALLER, 8, 100).await;
    assert_eq!((tally.answers[NEW], tally.failed), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_canary_serves_while_no_stable_instance_is_left() {
    let fleet = start(SLOW).await;
    (0..2).for_each(|stable| fleet.mesh.crash(stable));
    sleep(secs(20)).await;
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
    assert!(status(&fleet).await.percent > 99.0 && !has_finding(&fleet, "no_instance_in_use").await);
    fleet.submit(CALLER, fleet.mesh.authority(), apply("# Without the line.")).await.unwrap();
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
    fleet.mesh.mend().await;
    assert!(matches!(fleet.calls_of_new().await, [1..25, 0]));
}

#[tokio::test(start_paused = true)]
async fn without_fallback_a_canary_does_not_replace_the_stable_version_unless_there_was_none() {
    let fleet = start(&format!("{SLOW}, fallback = false")).await;
    fleet.change(Change::Drain(Drained::node("node-0"))).await;
    fleet.mesh.crash(1);
    assert!(fleet.load(CALLER, 100, 100).await.answers[NEW] < 25);
    sleep(secs(20)).await;
    assert_eq!(fleet.load(NEW, 10, 10).await.failed, 10);
    assert!(status(&fleet).await.percent < 1.0 && has_finding(&fleet, "no_instance_in_use").await);
    fleet.change(control(Promote)).await;
    assert_eq!(fleet.calls_of_new().await, [100, 20]);

    let fleet = Fleet::start().await;
    fleet.mesh.stop(0).await;
    fleet.mesh.stop(1).await;
    sleep(secs(3)).await;
    for file in [&*canary(SLOW), &canary(SLOW).replace("\"2\"", "\"3\""), "# Without the line."] {
        fleet.apply(file).await;
        assert_eq!(fleet.calls_of_new().await, [100, 20], "{file}");
    }
}

#[tokio::test(start_paused = true)]
async fn by_default_one_instance_is_promoted_beside_three() {
    let mesh = Mesh::builder().nodes(4).furnish(|site, node| {
        node.serve(qmesh_services::echo::server().version(if site.number() == 0 { "2" } else { "1" }))
    });
    let mesh = mesh.build().await;
    let start = Change::Start(Policy::parse("service.'echo.Echo'.canary = { version = '2' }").unwrap());
    let promote = Change::Rollout { service: "echo.Echo".to_owned(), version: None, action: Promote };
    for change in [start, promote] {
        mesh.node(1).submit_change(ChangeRequest::new(mesh.authority(), &change)).await.unwrap();
    }
    assert_eq!(mesh.node(1).policy_status().await.canaries[0].state, CanaryState::Promoted);
}

#[tokio::test(start_paused = true)]
async fn a_step_waits_for_a_resume_and_for_capacity() {
    let fleet = start("hold = \"1s\", tolerance = 20, capacity = 100").await;
    fleet.change(control(Pause)).await;
    fleet.load(CALLER, 8, 3000).await;
    let paused = status(&fleet).await;
    assert!(
        paused.is_paused && paused.percent < 11.0 && paused.why.contains("root CA has paused"),
        "{paused:?}"
    );
    fleet.change(control(Resume)).await;
    fleet.load(CALLER, 8, 3000).await;
    let short = status(&fleet).await;
    assert!(short.state == CanaryState::Waiting && short.why.contains("has 1 and needs 2"), "{short:?}");
    assert!(matches!(refusal(&fleet, control(Promote)).await, ChangeError::Unsafe(_)));
    fleet.change(Change::Drain(Drained::node("node-0"))).await;
    fleet.load(CALLER, 8, 1200).await;
    assert_eq!(status(&fleet).await.state, CanaryState::Promoted);
}

#[tokio::test(start_paused = true)]
async fn a_deadline_aborts_for_good_but_not_at_a_node_that_missed_the_promotion() {
    let fleet = start("deadline = \"20s\"").await;
    sleep(secs(22)).await;
    assert!(events(&fleet.mesh.node(0), "canary_aborted")[0].contains("deadline of 20s"));
    fleet.apply(&canary(SLOW)).await;
    assert_eq!(fleet.calls_of_new().await, [0, 0]);

    let fleet = Fleet::start().await;
    fleet.change(Change::Start(Policy::parse(&canary("deadline = \"20s\"")).unwrap())).await;
    fleet.mesh.inject(Fault::Isolate(0)).await;
    fleet.change(control(Promote)).await;
    sleep(secs(30)).await;
    fleet.submit(0, fleet.mesh.authority(), apply(&canary(SLOW).replace("\"2\"", "\"3\""))).await.unwrap();
    fleet.mesh.mend().await;
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_by_split_covers_keys_and_is_neither_mistyped_nor_dropped_silently() {
    let fleet = Fleet::start().await;
    let split = |version| apply(&format!("{SERVICE}\nsplit = {{ {version} = 1 }}"));
    fleet.change(split("1")).await;
    assert_eq!(fleet.calls_of_new().await, [0, 0]);
    for change in [split("v1"), Change::Undo, apply("# Another team.")] {
        assert!(matches!(refusal(&fleet, change).await, ChangeError::Unsafe(_)));
    }
    fleet.change(split("v1")).await;
    assert!(has_finding(&fleet, "split").await);
}

#[tokio::test(start_paused = true)]
async fn later_rollouts_leave_the_version_in_production_alone() {
    let other = |version: u32| canary(SLOW).replace("\"2\"", &format!("\"{version}\""));
    let abort = Change::Rollout { service: "tests.Shelf".to_owned(), version: None, action: Abort };
    let fleet = start(SLOW).await;
    fleet.change(control(Promote)).await;
    for change in [apply(&other(3)), Change::Undo, abort, apply(&other(4)), apply(&canary(SLOW))] {
        fleet.change(change).await;
    }
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
    for version in 10..20 {
        fleet.change(Change::Start(Policy::parse(&other(version)).unwrap())).await;
    }
    assert_eq!(fleet.calls_of_new().await, [100, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_canary_returns_neither_after_a_split_nor_after_many_readmissions_of_another() {
    let fleet = Fleet::start().await;
    let start = |file: String| Change::Start(Policy::parse(&file).unwrap());
    for change in [start(canary(SLOW)), apply(&format!("{SERVICE}\nsplit = {{ 1 = 1 }}")), Change::Undo] {
        fleet.change(change).await;
    }
    assert_eq!(fleet.calls_of_new().await, [0, 0]);
    fleet.change(start(canary(SLOW).replace("\"2\"", "\"3\""))).await;
    for action in [Abort, Readmit].repeat(10) {
        fleet.change(Change::Rollout { service: "tests.Shelf".to_owned(), version: None, action }).await;
    }
    assert_eq!(fleet.calls_of_new().await, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_version_that_appears_in_place_of_a_mistyped_canary_is_reported() {
    let fleet = Fleet::start().await;
    fleet.mesh.stop(NEW).await;
    sleep(secs(3)).await;
    fleet.apply(&canary(SLOW).replace("\"2\"", "\"v2\"")).await;
    assert!(!has_finding(&fleet, "canary").await);
    fleet.mesh.mend().await;
    assert!(
        has_finding(&fleet, "canary").await
            && status(&fleet).await.why.contains("version 2 gets a full share")
    );
}

#[tokio::test(start_paused = true)]
async fn an_undo_does_not_lock_the_mesh_out_unless_it_is_forced() {
    let mesh = Mesh::builder().nodes(1).furnish(|_, node| node.require_policy()).build().await;
    mesh.node(0).change_policy(mesh.authority(), &apply("# First.")).await.unwrap();
    let undone = mesh.node(0).submit_change(ChangeRequest::new(mesh.authority(), &Change::Undo)).await;
    assert!(matches!(undone, Err(ChangeError::Unsafe(_))), "{undone:?}");
}

#[tokio::test(start_paused = true)]
async fn the_figures_of_a_canary_outlast_a_command_that_ends_it() {
    for (action, event) in [(Abort, "canary_aborted"), (Promote, "canary_promoted")] {
        let fleet = start(SLOW).await;
        fleet.load(CALLER, 8, 400).await;
        sleep(secs(3)).await;
        let before = status(&fleet).await;
        fleet.change(control(action)).await;
        let after = status(&fleet).await;
        assert!(after.state > before.state && after.canary.calls > 0, "{after:?}");
        assert_eq!((after.canary, after.stable), (before.canary, before.stable));
        assert!(events(&fleet.mesh.node(CALLER), event)[0].contains("not compared"));
    }
}
