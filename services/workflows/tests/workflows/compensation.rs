//! Cancellation, and compensations that fail or meet changed code.

use std::future::ready;

use qmesh_workflows::{Flow, RunStatus, Stop, testing::replay};
use tokio::time::sleep;

use crate::fixture::{DAY, MAIN, Notes, SECOND, Site, blocked, end, ledger, note, simulate, until};

async fn strict(flow: &mut Flow, fails: bool) -> Result<String, Stop> {
    for line in ["first", "strict", "last"] {
        flow.undo(line, ledger(flow).add(line));
    }
    if fails { Err("out of stock".into()) } else { note(flow, "forward").await.map(|()| String::new()) }
}

#[test]
fn a_cancellation_waits_for_the_running_step_and_cannot_be_ignored() {
    async fn pay(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let (notes, own) = (flow.dependency::<Notes>(), flow.dependency::<Notes>());
        flow.undo_step("refund", move |attempt| {
            own.lock().push(format!("refund {}", attempt.number));
            ready(if attempt.number == 1 { Err("busy") } else { Ok(()) })
        });
        let charge = flow.step("charge", async |_| {
            sleep(3 * SECOND).await;
            notes.lock().push("charge".to_owned());
            Ok::<_, Stop>(())
        });
        charge.await?;
        Ok(format!("{:?}", note(flow, "ship").await))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(pay)).await;
        let run = site.start("a", 0).await;
        sleep(SECOND).await;
        run.cancel().await.unwrap();
        // The interrupted request may still be running, so only its repeat shows that it has ended.
        site.crash().await;
        until(&run, RunStatus::Retrying).await;
        site.crash().await;
        assert_eq!(end(&run).await, "error: the run was cancelled");
        assert_eq!(*site.notes.lock(), ["charge", "refund 1", "refund 2"]);
    });
}

#[test]
fn a_rejected_compensation_blocks_its_run_which_then_never_goes_forward() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(async |flow, _| strict(flow, true).await)).await;
        let (run, other) = (site.start("a", 0).await, site.start("b", 0).await);
        let skipped = site.start("c", 0).await;
        assert!(skipped.client().skip().await.is_err());
        blocked(&skipped, "undo `strict`: it failed").await;
        skipped.client().skip().await.unwrap();
        assert_eq!(end(&skipped).await, "error: out of stock");
        assert_eq!(site.lines("c").await, ["last", "first"]);
        blocked(&run, "undo `strict`: it failed").await;
        site.deploy(|| MAIN.server(async |flow, _| strict(flow, false).await)).await;
        site.ledger("a").add("allowed").await.unwrap();
        run.client().retry().await.unwrap();
        assert_eq!(end(&run).await, "error: out of stock");
        assert_eq!(site.lines("a").await, ["last", "allowed", "strict", "first"]);
        other.client().terminate().await.unwrap();
        assert_eq!(end(&other).await, "error: the run was terminated");
        assert_eq!((site.lines("b").await.len(), site.notes.lock().len()), (1, 0));
    });
}

#[test]
fn a_blocked_run_settles_its_open_call_and_compensates_without_its_code() {
    async fn book(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.undo("unbook", ledger(flow).add("unbook"));
        Ok(flow.call("book", ledger(flow).add("slow")).await?.to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(book)).await;
        let run = site.start("a", 0).await;
        site.deploy(|| MAIN.server(async |flow, _| flow.signal("other").await)).await;
        blocked(&run, "undo `unbook`").await;
        run.cancel().await.unwrap();
        blocked(&run, "call `book` has taken effect").await;
        run.client().retry().await.unwrap();
        assert_eq!(end(&run).await, "error: the run was cancelled");
        assert_eq!(site.lines("a").await, ["slow", "unbook"]);
    });
}

#[test]
fn a_cancellation_after_a_panic_or_a_full_journal_compensates_each_call() {
    async fn book(flow: &mut Flow, count: u32) -> Result<String, Stop> {
        note(flow, "first").await?;
        let all = flow.each("all", 0..count, async |flow, number| {
            if number == 0 {
                let defect = async |_| -> Result<(), Stop> {
                    sleep(SECOND).await;
                    panic!("a defect")
                };
                return flow.step("panics", defect).await;
            }
            flow.call("book", ledger(flow).add("slow")).await?;
            flow.undo("unbook", ledger(flow).add("unbook"));
            Ok(())
        });
        all.await.map(|_| String::new())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(book).journal_max(5, 1000)).await;
        for (id, count, lines) in [("panicked", 2, "slow unbook"), ("is full", 9, "")] {
            let run = site.start(id, count).await;
            blocked(&run, id).await;
            run.cancel().await.unwrap();
            assert_eq!(end(&run).await, "error: the run was cancelled");
            assert_eq!(site.lines(id).await.join(" "), lines);
        }
    });
}

#[test]
fn the_next_attempt_of_a_rejected_compensation_reaches_its_handler() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(async |flow, _| strict(flow, true).await)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Retrying).await;
        site.ledger("a").add("allowed").await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!(run.status().await.unwrap().status, RunStatus::Failed);
        assert_eq!(site.lines("a").await, ["last", "allowed", "strict", "first"]);
    });
}

#[test]
fn a_loop_that_ignores_errors_ends_soon_after_its_cancellation() {
    async fn remind(flow: &mut Flow) -> Result<(), Stop> {
        while flow.signal::<()>("paid").within(DAY).await.is_err() {
            drop(note(flow, "remind").await);
        }
        Ok(())
    }
    async fn invoice(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        if flow.id() == "loses" {
            flow.race("race", remind, async |flow| flow.sleep("deadline", SECOND).await).await?;
        } else {
            remind(flow).await?;
        }
        Ok("done".to_owned())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(invoice)).await;
        let run = site.start("cancelled", 0).await;
        run.cancel().await.unwrap();
        assert_eq!(end(&run).await, "error: the run was cancelled");
        assert_eq!(end(&site.start("loses", 0).await).await, "done");
        for id in ["cancelled", "loses"] {
            let exported = site.export(id).await;
            assert!(exported.matches("entry/").count() < 20, "{exported}");
            replay(MAIN.server(invoice).dependency(Notes::default()), &exported).await.unwrap();
        }
    });
}
