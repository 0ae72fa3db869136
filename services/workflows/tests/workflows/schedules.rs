//! Schedules that start runs. A simulation begins at 22:13:20.

use std::time::{SystemTime, UNIX_EPOCH};

use qmesh::{durable::Schedule, testing::Fault};
use qmesh_workflows::{Flow, Overlap, RunStatus, Stop, WorkflowServer};
use tokio::time::sleep;

use crate::fixture::{MAIN, SECOND, Site, note, simulate};

struct EachMinute;

impl Schedule for EachMinute {
    fn name(&self) -> String {
        "each minute".to_owned()
    }

    fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        Some(UNIX_EPOCH + (minutes(time) + 1) * 60 * SECOND)
    }
}

fn minutes(time: SystemTime) -> u32 {
    (time.duration_since(UNIX_EPOCH).unwrap().as_secs() / 60).try_into().unwrap()
}

async fn report(flow: &mut Flow, minute: u32) -> Result<String, Stop> {
    note(flow, &minute.to_string()).await?;
    flow.sleep("work", 100 * SECOND).await?;
    Ok("done".to_owned())
}

fn scheduled(overlap: Overlap) -> WorkflowServer {
    MAIN.server(report).schedule("report", EachMinute, overlap, |time| minutes(time) % 60)
}

/// Returns at 22:13:25, when the schedule has stored its first time.
async fn site_with(overlap: Overlap) -> Site {
    let site = Site::of(move || scheduled(overlap)).await;
    sleep((5 * SECOND).saturating_sub(site.mesh.elapsed())).await;
    site
}

#[test]
fn a_schedule_follows_its_rule_for_overlaps() {
    for (overlap, started, status_of_first) in [
        (Overlap::Skip, "14 16", RunStatus::Completed),
        (Overlap::Wait, "14 15 17", RunStatus::Completed),
        (Overlap::Cancel, "14 15 16 17", RunStatus::Cancelled),
        (Overlap::Allow, "14 15 16 17", RunStatus::Completed),
    ] {
        simulate(async || {
            let site = site_with(overlap).await;
            // Until 22:17:30.
            site.fast_forward(245 * SECOND).await;
            assert_eq!(site.notes.lock().join(" "), started, "{overlap:?}");
            let first = MAIN.run(site.caller(), "report/2023-11-14T22:14:00Z");
            assert_eq!(first.status().await.unwrap().status, status_of_first, "{overlap:?}");
        });
    }
}

#[test]
fn a_schedule_starts_one_run_for_the_times_of_an_outage() {
    simulate(async || {
        let site = site_with(Overlap::Allow).await;
        for node in 0..site.mesh.len() {
            site.mesh.inject(Fault::ClockJump(node, 5 * 60_000)).await;
        }
        site.crash().await;
        site.wait_for_notes(1).await;
        site.fast_forward(45 * SECOND).await;
        assert_eq!(*site.notes.lock(), ["14", "19"]);
    });
}

#[test]
fn a_removed_schedule_starts_no_run_and_forgets_the_times_that_it_missed() {
    simulate(async || {
        let site = site_with(Overlap::Allow).await;
        site.deploy(|| MAIN.server(report)).await;
        // Until 22:15:30.
        site.fast_forward((130 * SECOND).saturating_sub(site.mesh.elapsed())).await;
        assert!(site.notes.lock().is_empty());
        site.deploy(|| scheduled(Overlap::Allow)).await;
        sleep(5 * SECOND).await;
        site.fast_forward(45 * SECOND).await;
        assert_eq!(*site.notes.lock(), ["16"]);
    });
}
