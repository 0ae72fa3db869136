//! Runs across a suspend, which is a forward step of the clock, and across a backward step.

use std::future::pending;

use qmesh::testing::Fault;
use qmesh_workflows::{Flow, RunStatus, Stop};
use tokio::time::sleep;

use crate::fixture::{DAY, MAIN, Notes, SECOND, Site, end, note, simulate, until};

/// The input of [`second_attempt_succeeds`] with which its first attempt never ends.
const HANGS: u32 = 0;
const FAILS: u32 = 1;

async fn second_attempt_succeeds(flow: &mut Flow, first_attempt: u32) -> Result<String, Stop> {
    let notes = flow.dependency::<Notes>();
    let attempt = async |_| {
        notes.lock().push("attempt".to_owned());
        if notes.lock().len() > 1 {
            return Ok("done".to_owned());
        }
        if first_attempt == HANGS {
            pending::<()>().await;
        }
        Err(std::io::Error::other("not now"))
    };
    flow.step("work", attempt).await
}

async fn step_clocks(site: &Site, hours: i64) {
    for node in 0..site.mesh.len() {
        site.mesh.inject(Fault::ClockJump(node, hours * 3_600_000)).await;
    }
}

#[test]
fn a_backward_step_extends_neither_a_lease_nor_a_backoff() {
    for (first_attempt, crashes) in [(HANGS, true), (FAILS, true), (FAILS, false)] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(second_attempt_succeeds)).await;
            let run = site.start("a", first_attempt).await;
            site.wait_for_notes(1).await;
            sleep(SECOND / 5).await;
            step_clocks(&site, -8).await;
            assert_eq!(site.notes.lock().len(), 1);
            if crashes {
                site.crash().await;
            }
            site.wait_for_notes(2).await;
            assert_eq!(end(&run).await, "done");
        });
    }
}

#[test]
fn a_sleep_ends_at_its_date() {
    async fn sleeps(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.sleep("a day", DAY).await?;
        note(flow, "awake").await?;
        Ok(String::new())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(sleeps)).await;
        until(&site.start("a", 0).await, RunStatus::Waiting).await;
        for hours in [-48, 48, 23] {
            step_clocks(&site, hours).await;
            sleep(20 * SECOND).await;
            assert!(site.notes.lock().is_empty(), "{hours}");
        }
        step_clocks(&site, 1).await;
        site.wait_for_notes(1).await;
    });
}
