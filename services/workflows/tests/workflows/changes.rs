//! Changed and faulty code, versions, replay tests, and the limits of a journal.

use std::future::ready;

use qmesh_workflows::{Flow, RunStatus, Stop, WorkflowServer, testing::replay};
use tokio::time::{sleep, timeout};

use crate::fixture::{MAIN, Notes, SECOND, Site, blocked, end, ledger, note, simulate, until};

const ORIGINAL: &str = "a b call:1 number fork wait z";

/// A function with one operation for each word.
fn program(words: &'static str) -> WorkflowServer {
    MAIN.server(async move |flow, _| {
        for word in words.split(' ') {
            match word {
                "wait" => flow.signal("go").await?,
                "call:1" | "call:2" => drop(flow.call("add", ledger(flow).add(word)).await),
                "number" => drop(flow.step("value", |_| ready(Ok::<_, Stop>(1))).await),
                "text" => drop(flow.step("value", |_| ready(Ok::<_, Stop>(String::new()))).await),
                "fork" | "wider" | "longer" => {
                    let all = flow.each("fork", 0..2 + u8::from(word == "wider"), async |flow, _| {
                        note(flow, "x").await?;
                        if word == "longer" { note(flow, "y").await } else { Ok(()) }
                    });
                    all.await?;
                }
                "guarded" if flow.version() < 2 => {}
                "panic" => panic!("a defect"),
                "foreign" => sleep(SECOND).await,
                "dropped" => drop(timeout(SECOND, flow.signal::<()>("go")).await),
                step => note(flow, step).await?,
            }
        }
        Ok("done".to_owned())
    })
    .dependency(Notes::default())
}

#[test]
fn changed_code_blocks_without_effects_until_it_is_rolled_back() {
    simulate(async || {
        let site = Site::of(|| program(ORIGINAL)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        let exported = site.export("a").await;
        for (words, message) in [
            ("a new b", "the code has step `new` where the journal has step `b`"),
            ("b a", "the code has step `b` where the journal has step `a`"),
            ("a", "the code ends where the journal has step `b`"),
            ("a b call:2", "call `add` has other arguments"),
            ("a b call:1 text", "the recorded result of step `value` does not fit"),
            ("a b call:1 number wider", "all `fork` has other arguments"),
            ("a b call:1 number longer", "the code has step `y` where the journal ends"),
            ("a b call:1 number fork z", "where the journal has signal `go`"),
            ("a panic", "panicked after step `a`: a defect"),
            ("a foreign", "awaits a future that is no operation, after step `a`"),
        ] {
            let error = replay(program(words), &exported).await.unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
            site.deploy(move || program(words)).await;
            run.client().retry().await.unwrap();
            blocked(&run, message).await;
        }
        assert!(site.admin("workflow.test.Main", "findings", "{}").await.contains("1 blocked run;"));
        run.signal("go", &()).await.unwrap();
        assert_eq!(replay(program(ORIGINAL), &exported).await.unwrap(), 1);
        site.deploy(|| program(ORIGINAL)).await;
        sleep(30 * SECOND).await;
        assert_eq!(site.notes.lock().concat(), "abxxz");
        assert_eq!(site.lines("a").await, ["call:1"]);
    });
}

#[test]
fn runs_keep_their_version_and_newer_ones_wait_for_their_program() {
    simulate(async || {
        let (first, second) = (|| program("wait"), || program("guarded wait").version(2));
        let site = Site::of(first).await;
        let old = site.start("old", 0).await;
        site.deploy(second).await;
        let new = site.start("new", 0).await;
        old.signal("go", &()).await.unwrap();
        assert_eq!(end(&old).await, "done");
        site.deploy(first).await;
        new.signal("go", &()).await.unwrap();
        blocked(&new, "the run has version 2").await;
        site.deploy(second).await;
        assert_eq!(end(&new).await, "done");
        assert_eq!(*site.notes.lock(), ["guarded"]);
    });
}

#[test]
fn an_old_instance_leaves_new_runs_to_a_newer_one() {
    simulate(async || {
        let site = Site::new(2, 0, || vec![program("wait new").version(2)]).await;
        site.mesh.stop(1).await;
        let mut runs = Vec::new();
        for id in 0..10 {
            runs.push(site.start(&id.to_string(), 0).await);
        }
        site.install(|| program("wait old"));
        site.mesh.restart(1).await;
        site.mesh.agree(20 * SECOND).await;
        for run in &runs {
            assert_eq!(run.status().await.unwrap().status, RunStatus::Waiting);
        }
        for run in &runs {
            run.signal("go", &()).await.unwrap();
            assert_eq!(end(run).await, "done");
        }
        assert_eq!(*site.notes.lock(), ["new"; 10]);
    });
}

#[test]
fn a_patch_applies_to_the_runs_that_have_not_passed_it() {
    async fn patched(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.signal::<()>("go").await?;
        let name = if flow.patched("change") { "new" } else { "old" };
        note(flow, name).await?;
        flow.signal::<()>("go").await?;
        Ok(name.to_owned())
    }
    simulate(async || {
        let site = Site::of(|| program("wait old wait")).await;
        let before = site.start("before", 0).await;
        let past = site.start("past", 0).await;
        past.signal("go", &()).await.unwrap();
        site.wait_for_notes(1).await;
        until(&past, RunStatus::Waiting).await;

        site.deploy(|| MAIN.server(patched).version(2)).await;
        before.signal("go", &()).await.unwrap();
        past.signal("go", &()).await.unwrap();
        assert_eq!(end(&past).await, "old");
        site.wait_for_notes(2).await;
        until(&before, RunStatus::Waiting).await;
        let rollback = replay(program("wait old wait"), &site.export("before").await).await;
        assert!(rollback.unwrap_err().to_string().contains("the run has version 2"));

        site.crash().await;
        before.signal("go", &()).await.unwrap();
        assert_eq!(end(&before).await, "new");
    });
}

#[test]
fn a_patch_that_a_run_has_declined_stays_declined_at_its_other_places() {
    async fn patched(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let first = flow.patched("change");
        flow.signal::<()>("go").await?;
        Ok(format!("{first} {}", flow.patched("change")))
    }
    simulate(async || {
        let site = Site::of(|| program("wait")).await;
        let old = site.start("old", 0).await;
        site.deploy(|| MAIN.server(patched).version(2)).await;
        for (run, output) in [(old, "false false"), (site.start("new", 0).await, "true true")] {
            run.signal("go", &()).await.unwrap();
            assert_eq!(end(&run).await, output);
        }
    });
}

#[test]
fn a_dropped_operation_or_a_step_that_panics_waits_for_an_operator() {
    async fn panics_once(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let notes = flow.dependency::<Notes>();
        let step = flow.step("send", async |_| {
            notes.lock().push(String::new());
            assert!(notes.lock().len() > 1, "a defect");
            Ok::<_, Stop>("sent".to_owned())
        });
        step.await
    }
    simulate(async || {
        let site = Site::of(|| program("dropped z")).await;
        blocked(&site.start("a", 0).await, "signal `go`: the function dropped it").await;
        site.deploy(|| MAIN.server(panics_once)).await;
        let run = site.start("b", 0).await;
        sleep(30 * SECOND).await;
        blocked(&run, "step `send`: it panicked (a defect)").await;
        run.client().retry().await.unwrap();
        assert_eq!(end(&run).await, "sent");
    });
}

#[test]
fn a_full_journal_continues_after_a_restart_or_under_a_higher_limit() {
    fn counter(restarts: bool) -> WorkflowServer {
        MAIN.server(async move |flow, first| {
            for number in first..100 {
                if restarts && flow.is_long() {
                    return flow.restart(&number);
                }
                note(flow, &number.to_string()).await?;
            }
            flow.signal("early").await
        })
    }
    for (operations, bytes, restarts) in [(20, 1000, true), (1000, 50, true), (20, 1000, false)] {
        simulate(async || {
            let site = Site::of(move || counter(false).journal_max(operations, bytes)).await;
            let run = site.start("a", 0).await;
            run.signal("early", &"kept".to_owned()).await.unwrap();
            blocked(&run, "the journal is full").await;
            site.deploy(
                move || if restarts { counter(true).journal_max(operations, bytes) } else { counter(false) },
            )
            .await;
            assert_eq!(end(&run).await, "kept");
            assert_eq!(*site.notes.lock(), Vec::from_iter((0..100).map(|it| it.to_string())));
            assert_eq!(run.status().await.unwrap().restarts > 0, restarts);
        });
    }
}
