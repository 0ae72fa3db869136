//! Steps that end their process, and long steps that crashes and moves interrupt.

use std::{future::pending, sync::Arc};

use qmesh_workflows::{Attempt, Flow, RunStatus, Stop};
use tokio::{sync::Notify, time::sleep};

use crate::fixture::{DAY, MAIN, Notes, SECOND, Site, blocked, effect, end, simulate};

#[test]
fn a_step_that_keeps_ending_its_process_blocks_only_its_own_run() {
    async fn exhaust(out_of_memory: &Notify) -> Result<(), Stop> {
        sleep(SECOND / 10).await;
        out_of_memory.notify_one();
        pending().await
    }
    async fn report(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let out_of_memory = flow.dependency::<Arc<Notify>>();
        if flow.id() == "guilty" {
            flow.step("render", |_| exhaust(&out_of_memory)).attempts(2).await?;
        } else {
            effect(flow, "upload", 15 * SECOND).await?;
        }
        Ok("done".to_owned())
    }
    simulate(async || {
        let out_of_memory = Arc::new(Notify::new());
        let shared = Arc::clone(&out_of_memory);
        let site = Site::of(move || MAIN.server(report).dependency(Arc::clone(&shared))).await;
        let innocent = site.start("innocent", 0).await;
        let guilty = site.start("guilty", 0).await;
        let supervisor = async {
            loop {
                out_of_memory.notified().await;
                site.mesh.crash(0);
                site.mesh.restart(0).await;
            }
        };
        let operator = async {
            blocked(&guilty, "step `render`: its process has ended 4 times").await;
            let findings = site.admin("workflow.test.Main", "findings", "{}").await;
            assert!(findings.contains("1 blocked run;") && findings.contains("guilty"), "{findings}");
            guilty.cancel().await.unwrap();
            assert_eq!(end(&guilty).await, "error: the run was cancelled");
            assert_eq!(end(&innocent).await, "done");
        };
        tokio::select! {
            biased;
            () = Box::pin(supervisor) => {}
            () = Box::pin(operator) => {}
        }
    });
}

#[test]
fn a_shutdown_does_not_count_as_a_crash() {
    async fn upload(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        effect(flow, "upload", DAY).await.map(|()| String::new())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(upload)).await;
        let run = site.start("a", 0).await;
        site.wait_for_notes(1).await;
        for attempts in 2..=4 {
            site.mesh.stop(0).await;
            site.mesh.restart(0).await;
            site.mesh.agree(20 * SECOND).await;
            site.wait_for_notes(attempts).await;
            // A suspect is retrying.
            assert_eq!(run.status().await.unwrap().status, RunStatus::Running);
        }
    });
}

#[test]
fn a_step_continues_at_its_checkpoint_after_a_crash_or_a_missed_heartbeat() {
    async fn copy_pages(notes: &Notes, attempt: Attempt) -> Result<String, Stop> {
        let first = attempt.checkpoint::<u32>()?.unwrap_or(0);
        notes.lock().push(format!("attempt {} from {first}", attempt.number));
        for page in first..5 {
            if page == 4 && attempt.number == 1 {
                pending::<()>().await;
            }
            sleep(3 * SECOND / 2).await;
            attempt.heartbeat(&(page + 1))?;
        }
        Ok("done".to_owned())
    }
    async fn copy(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let notes = flow.dependency::<Notes>();
        let step = flow.step("copy", |attempt| copy_pages(&notes, attempt));
        step.heartbeat_timeout(2 * SECOND).await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(copy)).await;
        let run = site.start("a", 0).await;
        sleep(7 * SECOND / 2).await;
        site.crash().await;
        assert_eq!(end(&run).await, "done");
        assert_eq!(*site.notes.lock(), ["attempt 1 from 0", "attempt 1 from 2", "attempt 2 from 4"]);
    });
}
