//! Failed runs that an operator resumes.

use std::{
    future::ready,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use qmesh_workflows::{Attempt, Flow, RunStatus, Stop};
use tokio::time::sleep;

use crate::fixture::{CHILD, MAIN, Notes, SECOND, Site, effect, end, ledger, refused, simulate, until};

/// A step that notes the effect `fragile`, and fails if it is the first to do so.
pub(crate) async fn fails_once(flow: &mut Flow, error: Stop) -> Result<String, Stop> {
    let notes = flow.dependency::<Notes>();
    let step = flow.step("fragile", |attempt: Attempt| {
        let is_repeat = notes.lock().iter().any(|note| note.starts_with("fragile"));
        notes.lock().push(format!("fragile: {attempt}"));
        ready(if is_repeat { Ok("done".to_owned()) } else { Err(error.clone()) })
    });
    step.attempts(1).await
}

/// The effects so far, without their keys.
pub(crate) fn effects(site: &Site) -> String {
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
        flow.sleep("pause", SECOND).await?;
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
fn a_resumed_parent_resumes_only_the_child_that_failed() {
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

#[test]
fn a_signal_that_a_failed_fork_has_put_back_is_taken_once() {
    async fn order(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let takes = async |flow: &mut Flow| flow.signal::<u8>("paid").put_back_if_lost().await;
        let fails = async |flow: &mut Flow| {
            flow.sleep("pause", SECOND).await?;
            fails_once(flow, "down".into()).await
        };
        let (first, _) = flow.join("both", takes, fails).await?;
        Ok(format!("{first} {:?}", flow.signal::<u8>("paid").within(SECOND).await.ok()))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        let run = site.start("a", 0).await;
        run.signal("paid", &7).await.unwrap();
        assert_eq!(end(&run).await, "error: down");
        run.resume(None).await.unwrap();
        assert_eq!(end(&run).await, "7 None");
    });
}

#[test]
fn a_run_that_resumes_within_a_fork_repeats_what_other_branches_have_begun_since() {
    async fn book(flow: &mut Flow, name: &str, seconds: u32, seats: &AtomicU32) -> Result<u32, Stop> {
        flow.sleep(name, seconds * SECOND).await?;
        let seat = seats.fetch_add(1, Relaxed);
        flow.step("book", |_| ready(Ok::<_, Stop>(seat))).await
    }
    async fn trip(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let seats = &AtomicU32::new(0);
        let early = async |flow: &mut Flow| book(flow, "early", 1, seats).await;
        let late = async |flow: &mut Flow| book(flow, "late", 2, seats).await;
        let booked = flow.join("both", early, late).await?;
        fails_once(flow, "down".into()).await.map(|_| format!("{booked:?}"))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(trip)).await;
        let run = site.start("a", 0).await;
        assert_eq!(end(&run).await, "error: down");
        run.resume(Some("early")).await.unwrap();
        assert_eq!(end(&run).await, "(1, 0)", "no seat is booked twice");
    });
}

#[test]
fn a_limited_fork_resumes_and_keeps_the_failures_that_its_branches_have_tolerated() {
    async fn branch(flow: &mut Flow, item: u32) -> Result<(), Stop> {
        match item {
            0 => {
                let optional = flow.step("optional", |_| ready(Err::<(), _>(Stop::permanent("closed"))));
                optional.await.or(Ok(()))
            }
            3 => fails_once(flow, "down".into()).await.map(drop),
            _ => effect(flow, &item.to_string(), SECOND).await,
        }
    }
    async fn fork(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.each("items", 0..4_u32, branch).limit(1).await?;
        Ok("done".to_owned())
    }
    for (from, expected) in [(None, "1 2 fragile fragile"), (Some("optional"), "1 2 fragile 1 2 fragile")] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(fork)).await;
            let run = site.start("a", 0).await;
            assert_eq!(end(&run).await, "error: down");
            run.resume(from).await.unwrap();
            until(&run, RunStatus::Completed).await;
            assert_eq!(effects(&site), expected);
            assert!(site.keys().values().all(|keys| keys.len() == 1));
        });
    }
}

#[test]
fn equal_steps_keep_their_keys() {
    async fn pay(flow: &mut Flow, payee: u32) -> Result<(), Stop> {
        let notes = flow.dependency::<Notes>();
        let step = flow.step("pay", |attempt: Attempt| {
            let fails = payee == 0 && notes.lock().len() < 2;
            notes.lock().push(format!("{payee}: {attempt}"));
            async move {
                sleep(u32::from(fails) * SECOND).await;
                if fails { Err("down") } else { Ok(()) }
            }
        });
        step.arguments(&100).attempts(1).await
    }
    async fn fork(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.each("payees", 0..2_u32, pay).await?;
        Ok("done".to_owned())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(fork)).await;
        let run = site.start("a", 0).await;
        assert_eq!(end(&run).await, "error: down");
        run.resume(None).await.unwrap();
        assert_eq!(end(&run).await, "done");
        assert_eq!(site.notes.lock().len(), 3);
        assert_eq!(site.keys()["0"].len(), 1);
    });
}

#[test]
fn children_with_their_own_ids_resume_with_a_failed_parent_but_do_not_complete_again() {
    async fn parent(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let id = flow.id();
        flow.child("good", CHILD, &0).id(&format!("good-{id}")).await?;
        flow.child("middle", CHILD, &1).await
    }
    async fn child(flow: &mut Flow, depth: u32) -> Result<String, Stop> {
        let id = format!("leaf-{}", flow.id());
        match depth {
            0 => Ok(String::new()),
            1 => flow.child("leaf", CHILD, &2).id(&id).await,
            _ => fails_once(flow, "down".into()).await,
        }
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(parent), CHILD.server(child)]).await;
        for id in ["a", "b", "c", "d", "e", "f"] {
            site.notes.lock().clear();
            let run = site.start(id, 0).await;
            assert!(end(&run).await.ends_with("down"));
            refused(run.resume(Some("good")).await, "which cannot run again");
            run.resume(None).await.unwrap();
            assert_eq!(end(&run).await, "done");
        }
    });
}
