//! The children of a run that an operator resumes.

use std::time::Duration;

use qmesh_workflows::{Flow, RunStatus, Stop};

use crate::{
    fixture::{CHILD, DAY, MAIN, SECOND, Site, effect, end, ledger, simulate, until},
    resumption::{effects, fails_once},
};

async fn only_child(flow: &mut Flow, input: u32) -> Result<String, Stop> {
    flow.child("only", CHILD, &input).await
}

#[test]
fn a_failed_child_keeps_its_effects_and_its_own_children() {
    async fn child(flow: &mut Flow, depth: u32) -> Result<String, Stop> {
        flow.call("book", ledger(flow).add(depth.to_string())).await?;
        if depth == 9 {
            return Ok(String::new());
        }
        flow.child("completed", CHILD, &9).await?;
        if depth == 0 {
            return flow.child("deeper", CHILD, &1).await;
        }
        let done = fails_once(flow, "down".into()).await?;
        flow.sleep("rest", SECOND).await.map(|()| done)
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(only_child), CHILD.server(child)]).await;
        let run = site.start("a", 0).await;
        assert!(end(&run).await.ends_with("down"));
        run.resume(None).await.unwrap();
        site.crash().await;
        assert_eq!(end(&run).await, "done");
        assert_eq!(site.lines("a").await, ["0", "9", "1", "9"]);
        assert_eq!(site.keys()["fragile"].len(), 1);
    });
}

#[test]
fn a_child_that_was_cancelled_with_its_fork_continues() {
    async fn parent(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.each("items", 0..2_u32, only_child).await.map(|results| results.concat())
    }
    async fn child(flow: &mut Flow, item: u32) -> Result<String, Stop> {
        flow.call("book", ledger(flow).add("book")).await?;
        flow.sleep("wait", (1 + 9 * item) * SECOND).await?;
        if item == 0 { fails_once(flow, "down".into()).await } else { Ok("!".to_owned()) }
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(parent), CHILD.server(child)]).await;
        let run = site.start("a", 0).await;
        assert!(end(&run).await.ends_with("down"));
        until(&CHILD.run(site.caller(), "a/only/2"), RunStatus::Cancelled).await;
        run.resume(None).await.unwrap();
        assert_eq!(end(&run).await, "done!");
        assert_eq!(site.lines("a").await, ["book", "book"]);
    });
}

#[test]
fn a_compensated_child_begins_again_only_if_that_repeats_no_effect() {
    async fn child(flow: &mut Flow, mails: u32) -> Result<String, Stop> {
        flow.signal::<()>("go").await?;
        flow.call("reserve", ledger(flow).add("reserve")).await?;
        flow.undo("release", ledger(flow).add("release"));
        for _ in 0..mails {
            effect(flow, "mail", Duration::ZERO).await?;
        }
        fails_once(flow, Stop::permanent("down")).await
    }
    for mails in [0, 1] {
        simulate(async || {
            let site = Site::new(1, 0, || vec![MAIN.server(only_child), CHILD.server(child)]).await;
            let (run, child) = (site.start("a", mails).await, CHILD.run(site.caller(), "a/only"));
            let go = async || {
                until(&child, RunStatus::Waiting).await;
                child.signal("go", &()).await.unwrap();
            };
            go().await;
            assert!(end(&run).await.ends_with("down"));
            run.resume(None).await.unwrap();
            if mails > 0 {
                let error = end(&run).await;
                assert!(
                    error.contains("did not resume") && error.contains("resume from number 0"),
                    "{error}"
                );
                assert_eq!(effects(&site), "mail fragile");
                run.resume(Some("0")).await.unwrap();
                go().await;
            }
            assert_eq!(end(&run).await, "done");
            assert_eq!(site.lines("a").await, ["reserve", "release", "reserve"]);
        });
    }
}

#[test]
fn a_child_that_has_expired_does_not_run_again() {
    async fn child(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.call("book", ledger(flow).add("book")).await?;
        fails_once(flow, "down".into()).await
    }
    simulate(async || {
        let program = || vec![MAIN.server(only_child), CHILD.server(child).retention(60 * SECOND)];
        let site = Site::new(1, 0, program).await;
        let run = site.start("a", 0).await;
        assert!(end(&run).await.ends_with("down"));
        site.fast_forward(DAY).await;
        for _ in 0..2 {
            run.resume(None).await.unwrap();
            assert!(end(&run).await.contains("did not resume: it has expired"));
        }
        assert_eq!(site.lines("a").await, ["book"]);
    });
}
