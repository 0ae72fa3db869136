//! Failed runs that an operator resumes.

use std::{future::ready, time::Duration};

use qmesh_workflows::{Attempt, Flow, RunStatus, Stop};

use crate::fixture::{CHILD, MAIN, Notes, SECOND, Site, effect, end, ledger, refused, simulate, until};

/// A step that notes the effect `fragile`, and fails if it is the first to do so.
async fn fails_once(flow: &mut Flow, error: Stop) -> Result<String, Stop> {
    let notes = flow.dependency::<Notes>();
    let step = flow.step("fragile", |attempt: Attempt| {
        let is_repeat = notes.lock().iter().any(|note| note.starts_with("fragile"));
        notes.lock().push(format!("fragile: {attempt}"));
        ready(if is_repeat { Ok("done".to_owned()) } else { Err(error.clone()) })
    });
    step.attempts(1).await
}

/// The effects so far, without their keys.
fn effects(site: &Site) -> String {
    let notes = site.notes.lock().clone();
    Vec::from_iter(notes.iter().map(|note| note.split_once(": ").unwrap().0)).join(" ")
}

#[test]
fn a_run_resumes_at_its_failed_step_which_keeps_its_key_unless_it_was_rejected() {
    async fn order(flow: &mut Flow, is_rejected: u32) -> Result<String, Stop> {
        effect(flow, "first", Duration::ZERO).await?;
        fails_once(flow, if is_rejected == 1 { Stop::permanent("down") } else { "down".into() }).await
    }
    for (is_rejected, keys) in [(0, 1), (1, 2)] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(order)).await;
            let run = site.start("a", is_rejected).await;
            assert_eq!(end(&run).await, "error: down");
            site.crash().await;
            run.resume(None).await.unwrap();
            assert_eq!(end(&run).await, "done");
            assert_eq!(effects(&site), "first fragile fragile");
            assert_eq!(site.keys()["fragile"].len(), keys);
            refused(run.resume(None).await, "it is completed, not failed");
        });
    }
}

#[test]
fn a_compensated_run_resumes_only_before_what_was_undone_and_with_new_keys() {
    async fn order(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        effect(flow, "first", Duration::ZERO).await?;
        flow.call("reserve", ledger(flow).add("reserve")).await?;
        flow.undo("release", ledger(flow).add("release"));
        fails_once(flow, "down".into()).await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        let run = site.start("a", 0).await;
        assert_eq!(end(&run).await, "error: down");
        for from in [None, Some("fragile"), Some("release")] {
            refused(run.resume(from).await, "resume from call `reserve` (number 1) or earlier");
        }
        refused(run.resume(Some("typo")).await, "the run has no operation");
        run.resume(Some("reserve")).await.unwrap();
        assert_eq!(end(&run).await, "done");
        assert_eq!(site.lines("a").await, ["reserve", "release", "reserve"]);
        assert_eq!(effects(&site), "first fragile fragile");
        assert_eq!(site.keys()["fragile"].len(), 2);
    });
}

#[test]
fn a_fork_resumes_its_failed_and_cancelled_branches() {
    async fn branch(flow: &mut Flow, item: u32) -> Result<(), Stop> {
        flow.sleep("wait", item * SECOND).await?;
        if item == 1 {
            fails_once(flow, "down".into()).await?;
        }
        effect(flow, &item.to_string(), Duration::ZERO).await
    }
    async fn fork(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.each("items", 0..3_u32, branch).await?;
        Ok("done".to_owned())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(fork)).await;
        let run = site.start("a", 0).await;
        assert_eq!(end(&run).await, "error: down");
        run.resume(None).await.unwrap();
        until(&run, RunStatus::Waiting).await;
        site.crash().await;
        assert_eq!(end(&run).await, "done");
        assert_eq!(effects(&site), "0 fragile fragile 1 2");
        assert_eq!(site.keys()["fragile"].len(), 1);
    });
}

#[test]
fn a_resumed_run_takes_its_signals_again_in_their_order() {
    async fn order(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let first = flow.signal::<u8>("number").await?;
        flow.signal::<()>("go").await?;
        fails_once(flow, "down".into()).await?;
        let second = flow.signal::<u8>("number").await?;
        Ok(format!("{first} {second}"))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        let run = site.start("a", 0).await;
        run.signal("number", &1).await.unwrap();
        run.signal("number", &2).await.unwrap();
        run.signal("go", &()).await.unwrap();
        assert_eq!(until(&run, RunStatus::Failed).await.untaken_signals["number"], 1);
        run.resume(Some("0")).await.unwrap();
        assert_eq!(end(&run).await, "1 2");
        assert!(run.status().await.unwrap().untaken_signals.is_empty());
    });
}

#[test]
fn a_resumed_parent_replaces_only_the_child_that_failed() {
    async fn parent(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.child("good", CHILD, &0).await?;
        flow.child("bad", CHILD, &1).await
    }
    async fn child(flow: &mut Flow, input: u32) -> Result<String, Stop> {
        if input == 1 {
            return fails_once(flow, "down".into()).await;
        }
        effect(flow, "good", Duration::ZERO).await.map(|()| String::new())
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(parent), CHILD.server(child)]).await;
        let run = site.start("a", 0).await;
        assert_eq!(end(&run).await, "error: child `bad` did not complete: down");
        let failed = CHILD.run(site.caller(), "a/bad");
        refused(failed.resume(None).await, "its parent has its failure");
        run.resume(None).await.unwrap();
        assert_eq!(end(&run).await, "done");
        assert_eq!(end(&failed).await, "done");
        assert_eq!(effects(&site), "good fragile fragile");
    });
}
