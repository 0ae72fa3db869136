//! `cancel` and `skip` end a run in every state.

use std::{
    future::{pending, ready},
    sync::Arc,
};

use qmesh::Code;
use qmesh_workflows::{Attempt, Flow, RunStatus, Stop};
use tokio::time::sleep;

use crate::fixture::{
    CHILD, MAIN, Notes, SECOND, Site, blocked, code, end, ledger, refused, simulate, until,
};

const CANCELLED: &str = "error: the run was cancelled";

/// Reserves something, and then gets stuck in the way that its id names.
async fn stuck(flow: &mut Flow, _: u32) -> Result<String, Stop> {
    flow.undo("release", ledger(flow).add("release"));
    let id = flow.id();
    match id.as_str() {
        "failing step" => flow.step("send", |_| ready(Err::<(), _>("503"))).await?,
        "blocked step" => flow.step("send", async |_| -> Result<(), Stop> { panic!("a defect") }).await?,
        "hanging step" | "hanging child/part" => flow.step("send", |_| pending::<Result<(), Stop>>()).await?,
        "hanging child" => drop(flow.child("part", MAIN, &0).await?),
        "failing call" | "cancelled call" => _ = flow.call("send", ledger(flow).add("panic")).await?,
        "waiting" => flow.signal::<()>("never").await?,
        _ => panic!("a defect"),
    }
    Ok("done".to_owned())
}

#[test]
fn skip_gives_up_what_fails_or_is_blocked() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(stuck)).await;
        for (id, status) in [
            ("failing step", RunStatus::Retrying),
            ("blocked step", RunStatus::Blocked),
            ("failing call", RunStatus::Retrying),
        ] {
            let run = site.start(id, 0).await;
            until(&run, status).await;
            run.client().skip().await.unwrap();
            let error = end(&run).await;
            assert!(error.contains("skipped by"), "{id}: {error}");
            assert_eq!(site.lines(id).await, ["release"]);
        }
    });
}

#[test]
fn cancel_ends_what_skip_refuses() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(stuck)).await;
        for (id, status, advice) in [
            ("waiting", RunStatus::Waiting, "skip gives up operations that keep failing"),
            ("faulty code", RunStatus::Blocked, "restore that or cancel the run"),
        ] {
            let run = site.start(id, 0).await;
            until(&run, status).await;
            refused(run.client().skip().await, advice);
            run.cancel().await.unwrap();
            assert_eq!(end(&run).await, CANCELLED);
        }
        assert_eq!(site.lines("waiting").await, ["release"]);
    });
}

#[test]
fn skip_gives_up_what_hangs_after_a_cancellation() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(stuck)).await;
        let runs = [site.start("hanging step", 0).await, site.start("hanging child", 0).await];
        sleep(SECOND).await;
        for run in &runs {
            run.cancel().await.unwrap();
            refused(run.client().skip().await, "nothing to skip");
        }
        sleep(10 * SECOND).await;
        for run in &runs {
            run.client().skip().await.unwrap();
            assert_eq!(end(run).await, CANCELLED);
        }
        assert_eq!(site.lines("hanging step").await, ["release"]);
        assert_eq!(site.lines("hanging child").await, ["release"]);
    });
}

#[test]
fn a_call_whose_handler_panics_ends_with_its_attempts_its_race_or_its_run() {
    async fn calls(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let limited = flow.call("limited", ledger(flow).add("panic")).attempts(2).await;
        let endless = async |flow: &mut Flow| {
            flow.call("endless", ledger(flow).add("panic")).await?;
            Ok(())
        };
        flow.race("race", endless, async |flow| flow.sleep("deadline", SECOND / 2).await).await?;
        Ok(limited.is_err().to_string())
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(stuck), CHILD.server(calls)]).await;
        assert_eq!(end(&CHILD.start(site.caller(), "a", &0).await.unwrap()).await, "true");

        let run = site.start("cancelled call", 0).await;
        until(&run, RunStatus::Retrying).await;
        run.cancel().await.unwrap();
        assert_eq!(end(&run).await, CANCELLED);
        assert_eq!(site.lines("cancelled call").await, ["release"]);
    });
}

/// Its compensating step always fails.
async fn order(flow: &mut Flow, _: u32) -> Result<String, Stop> {
    flow.undo("release", ledger(flow).add("release"));
    let notes = flow.dependency::<Notes>();
    flow.undo_step_with("refund", notes, async |notes: Arc<Notes>, attempt: Attempt| {
        notes.lock().push(format!("refund: {attempt}"));
        Err::<(), _>("503")
    });
    flow.signal("approved").await
}

#[test]
fn skip_gives_up_a_compensating_step_that_keeps_failing() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        let run = site.start("a", 0).await;
        run.cancel().await.unwrap();
        site.wait_for_notes(2).await;
        run.client().skip().await.unwrap();
        assert_eq!(end(&run).await, CANCELLED);
        assert_eq!(site.keys()["refund"].len(), 1);
        assert_eq!(site.lines("a").await, ["release"]);
    });
}

#[test]
fn skip_gives_up_a_compensating_step_whose_code_was_rolled_back() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(order).version(2)).await;
        let run = site.start("a", 0).await;
        site.deploy(|| MAIN.server(async |flow, _| flow.signal("approved").await)).await;
        run.cancel().await.unwrap();
        blocked(&run, "the code no longer reaches undo `refund`").await;
        run.client().skip().await.unwrap();
        assert_eq!(end(&run).await, CANCELLED);
        assert_eq!(site.lines("a").await, ["release"]);
    });
}

#[test]
fn waiting_for_a_result_ends_when_the_run_is_deleted() {
    // After the longer wait, the run has left memory.
    for wait in [SECOND, 30 * SECOND] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(stuck)).await;
            let run = site.start("waiting", 0).await;
            let (ended, _) = tokio::join!(run.result(), async {
                sleep(wait).await;
                site.admin("state.test.Main", "delete", r#"{"key":"waiting"}"#).await
            });
            assert_eq!(code(ended), Some(Code::NotFound), "after {wait:?}");
        });
    }
}

#[test]
fn cancelling_a_blocked_parent_ends_its_open_child() {
    async fn parent(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.child("part", CHILD, &0).await
    }
    async fn changed(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.signal("other").await
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(parent), CHILD.server(order)]).await;
        let run = site.start("a", 0).await;
        let child = CHILD.run(site.caller(), "a/part");
        until(&child, RunStatus::Waiting).await;
        site.install_all(|| vec![MAIN.server(changed), CHILD.server(order)]);
        site.crash().await;
        blocked(&run, "where the journal has").await;
        run.cancel().await.unwrap();
        until(&child, RunStatus::Retrying).await;
        child.client().skip().await.unwrap();
        assert_eq!((end(&child).await, end(&run).await), (CANCELLED.to_owned(), CANCELLED.to_owned()));
        assert_eq!(site.lines("a").await, ["release"]);
    });
}
